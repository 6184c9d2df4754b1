# Controllers and four groups, each spread over three zones: kubectl apply -k deploy/kubernetes/large
resources: [../client, ../ctrler, ../g100, ../g101, ../g102, ../g103]
components: [../tls]
# Set newName and newTag to the image in your registry.
images: [{ name: eraft, newName: eraft, newTag: latest }]
patches:
  - target: { kind: StatefulSet }
    patch: |
      - op: replace
        path: /spec/template/spec/affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution/0/topologyKey
        value: topology.kubernetes.io/zone
  - target: { kind: StatefulSet, name: eraft-g.* }
    patch: |
      - op: replace
        path: /spec/template/spec/containers/0/resources
        value: { requests: { cpu: "2", memory: 4Gi }, limits: { memory: 8Gi } }
      - op: replace
        path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage
        value: 200Gi
