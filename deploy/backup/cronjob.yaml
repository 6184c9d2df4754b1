# Takes a backup every hour and retains backups for seven days. Set the image and the controller addresses, and create the claim
# `eraft-backups`. For a cluster without TLS, delete the ERAFT_TLS_… variables, the volume `tls` and its mount.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: eraft-backup
spec:
  schedule: "0 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # No backup starts while a Job is unfinished, even if its pod is only Pending. Raise this if a full backup takes longer.
      activeDeadlineSeconds: 7200
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          # Kubernetes would describe the Service `eraft` in ERAFT_… variables, which is the prefix of the flags.
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: { type: RuntimeDefault }
          initContainers:
            - name: save
              image: eraft:latest
              imagePullPolicy: IfNotPresent
              command: ["eraft", "backup", "save", "/backups/eraft"]
              env:
                - name: ERAFT_CTRLERS
                  value: eraft-ctrler-1.eraft-ctrler:5001,eraft-ctrler-2.eraft-ctrler:5001,eraft-ctrler-3.eraft-ctrler:5001
                - { name: ERAFT_TLS_CA, value: /tls/ca.crt }
                - { name: ERAFT_TLS_CERT, value: /tls/tls.crt }
                - { name: ERAFT_TLS_KEY, value: /tls/tls.key }
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              volumeMounts:
                - { name: backups, mountPath: /backups }
                - { name: tls, mountPath: /tls, readOnly: true }
          containers:
            - name: prune
              image: eraft:latest
              imagePullPolicy: IfNotPresent
              command: ["eraft", "backup", "prune", "/backups/eraft"]
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              volumeMounts:
                - { name: backups, mountPath: /backups }
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: eraft-backups
            # The operator's key. With cert-manager, set the secretName eraft-admin-tls and delete the items.
            - name: tls
              secret:
                secretName: eraft-tls
                defaultMode: 0440
                items: [{ key: ca.crt, path: ca.crt }, { key: admin.crt, path: tls.crt }, { key: admin.key, path: tls.key }]
