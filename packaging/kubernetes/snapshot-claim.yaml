# A claim that belongs to no release, and a pod through which to fill it. See docs/getting-started/helm.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: etcd-snapshot}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Gi}
---
apiVersion: v1
kind: Pod
metadata: {name: etcd-snapshot}
spec:
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 1
  securityContext: {runAsNonRoot: true, runAsUser: 65534, fsGroup: 65534, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: copy
      image: docker.io/library/busybox:1.37
      command: [sleep, "86400"]
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      volumeMounts:
        - {name: snapshot, mountPath: /snapshot}
  volumes:
    - name: snapshot
      persistentVolumeClaim: {claimName: etcd-snapshot}
