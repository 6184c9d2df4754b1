# Controllers and two groups on at least three hosts: kubectl apply -k deploy/kubernetes/medium
resources: [../client, ../ctrler, ../g100, ../g101]
components: [../tls]
# Set newName and newTag to the image in your registry.
images: [{ name: eraft, newName: eraft, newTag: latest }]
patches:
  - target: { kind: StatefulSet, name: eraft-g.* }
    patch: |
      - op: replace
        path: /spec/template/spec/containers/0/resources
        value: { requests: { cpu: 500m, memory: 1Gi }, limits: { memory: 4Gi } }
      - op: replace
        path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage
        value: 50Gi
