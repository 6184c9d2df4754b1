resources: [service.yaml]
labels:
  - pairs: { app.kubernetes.io/name: eraft }
    includeSelectors: true
