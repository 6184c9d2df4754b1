module eraft

go 1.23
