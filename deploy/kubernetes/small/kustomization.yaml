# Controllers and one group, without anti-affinity, so one host is enough: kubectl apply -k deploy/kubernetes/small
resources: [../client, ../ctrler, ../g100]
components: [../tls]
# Set newName and newTag to the image in your registry.
images: [{ name: eraft, newName: eraft, newTag: latest }]
patches:
  - target: { kind: StatefulSet }
    patch: |
      - op: remove
        path: /spec/template/spec/affinity
