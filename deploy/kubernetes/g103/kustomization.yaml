# Shard group 103. To add a group, copy this directory and replace every 103.
resources: [../base]
nameSuffix: -g103
labels:
  - pairs: { eraft/group: "103" }
    includeSelectors: true
patches:
  - target: { kind: StatefulSet }
    patch: |
      - op: add
        path: /spec/template/spec/containers/0/args
        value:
          - serve
          - shard
          - --gid=103
          - --cluster=eraft-g103-1.eraft-g103:5001,eraft-g103-2.eraft-g103:5001,eraft-g103-3.eraft-g103:5001
