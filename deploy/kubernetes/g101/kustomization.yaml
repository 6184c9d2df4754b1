# Shard group 101. To add a group, copy this directory and replace every 101.
resources: [../base]
nameSuffix: -g101
labels:
  - pairs: { eraft/group: "101" }
    includeSelectors: true
patches:
  - target: { kind: StatefulSet }
    patch: |
      - op: add
        path: /spec/template/spec/containers/0/args
        value:
          - serve
          - shard
          - --gid=101
          - --cluster=eraft-g101-1.eraft-g101:5001,eraft-g101-2.eraft-g101:5001,eraft-g101-3.eraft-g101:5001
