# Shard group 102. To add a group, copy this directory and replace every 102.
resources: [../base]
nameSuffix: -g102
labels:
  - pairs: { eraft/group: "102" }
    includeSelectors: true
patches:
  - target: { kind: StatefulSet }
    patch: |
      - op: add
        path: /spec/template/spec/containers/0/args
        value:
          - serve
          - shard
          - --gid=102
          - --cluster=eraft-g102-1.eraft-g102:5001,eraft-g102-2.eraft-g102:5001,eraft-g102-3.eraft-g102:5001
