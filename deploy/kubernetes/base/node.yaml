# The base for the controllers and for each shard group: three nodes with stable DNS names. Overlays such as `../ctrler` and
# `../g100` set the names and the command line, and add the group's label to every selector.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: eraft
spec:
  serviceName: eraft
  replicas: 3
  # A pod's ordinal is its node ID.
  ordinals: { start: 1 }
  # No pod becomes ready until a majority is running, so they cannot start one by one.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  template:
    spec:
      # Must exceed --drain (5s) plus the 5s allowed for closing the stores.
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      # Kubernetes would describe the Service `eraft` in ERAFT_… variables, which is the prefix of the nodes' settings.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          # A pod stays Pending rather than share a host with another member of its group.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: { matchLabels: { app.kubernetes.io/name: eraft } }
      containers:
        - name: eraft
          image: eraft
          imagePullPolicy: IfNotPresent
          resources: { requests: { cpu: 100m, memory: 256Mi }, limits: { memory: 1Gi } }
          env:
            - name: ERAFT_ID
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
            - { name: ERAFT_LISTEN, value: "0.0.0.0:5001" }
            - { name: ERAFT_ADMIN, value: "0.0.0.0:9001" }
            - name: ERAFT_CTRLERS
              value: eraft-ctrler-1.eraft-ctrler:5001,eraft-ctrler-2.eraft-ctrler:5001,eraft-ctrler-3.eraft-ctrler:5001
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            # The names of the client Service. A node rejects plaintext HTTP requests for names that it does not know.
            - name: ERAFT_ALLOWED_HOSTS
              value: eraft,eraft.$(POD_NAMESPACE),eraft.$(POD_NAMESPACE).svc,eraft.$(POD_NAMESPACE).svc.cluster.local
          ports:
            - { name: grpc, containerPort: 5001 }
            - { name: admin, containerPort: 9001 }
          livenessProbe:
            httpGet: { path: /livez, port: admin }
            timeoutSeconds: 6
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: admin }
            periodSeconds: 5
            timeoutSeconds: 6
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts: [{ name: data, mountPath: /data }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Gi } }
---
apiVersion: v1
kind: Service
metadata:
  name: eraft
spec:
  clusterIP: None
  # Nodes must resolve each other before they are ready.
  publishNotReadyAddresses: true
  ports:
    - { name: grpc, port: 5001 }
    - { name: admin, port: 9001 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: eraft
spec:
  maxUnavailable: 1
  # Kustomize adds labels only to a selector that already exists, and a budget without a selector protects no pod.
  selector: { matchLabels: { app.kubernetes.io/name: eraft } }
