# Shard group 100. To add a group, copy this directory and replace every 100.
resources: [../base]
nameSuffix: -g100
labels:
  - pairs: { eraft/group: "100" }
    includeSelectors: true
patches:
  - target: { kind: StatefulSet }
    patch: |
      - op: add
        path: /spec/template/spec/containers/0/args
        value:
          - serve
          - shard
          - --gid=100
          - --cluster=eraft-g100-1.eraft-g100:5001,eraft-g100-2.eraft-g100:5001,eraft-g100-3.eraft-g100:5001
