# Restores the newest backup into the first volume of a Helm release named "db" that is not installed yet.
# Replace IMAGE, and adjust the names and the size. This file remains for existing runbooks: the chart's restore Job
# (docs/getting-started/kubernetes.md) also uses the release's values.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-db-0
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: { storage: 100Gi }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: db-restore
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      securityContext:
        runAsNonRoot: true
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: restore
          image: IMAGE
          args: [restore, --from, /var/backups/quorate/clusters, --out, /var/lib/quorate/node/mysql]
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            - { name: backups, mountPath: /var/backups/quorate }
      volumes:
        - { name: data, persistentVolumeClaim: { claimName: data-db-0 } }
        - { name: backups, persistentVolumeClaim: { claimName: db-backups } }
