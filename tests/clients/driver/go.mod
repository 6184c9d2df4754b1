module driver

go 1.23

require eraft v0.0.0

replace eraft => ../../../clients/go
