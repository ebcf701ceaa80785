{{- $labels := dict "app.kubernetes.io/name" "etcd" "app.kubernetes.io/instance" .Release.Name "app.kubernetes.io/component" "etcd" }}
{{- $snapshot := .Values.startFromSnapshot | default dict }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}-etcd
spec:
  serviceName: {{ .Release.Name }}-etcd-headless
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}
  selector:
    matchLabels: {{ toJson $labels }}
  template:
    metadata:
      labels: {{ toJson $labels }}
    spec:
      enableServiceLinks: false
      securityContext: {runAsUser: 1001, fsGroup: 1001, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: etcd
          image: localhost/bitnami:1
          command: [etcd, --data-dir=/bitnami/etcd/data, "--listen-metrics-urls=http://0.0.0.0:2381"]
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          readinessProbe: {httpGet: {path: /readyz, port: 2381}, periodSeconds: 1}
          volumeMounts: [{name: data, mountPath: /bitnami/etcd}]
      {{- if $snapshot.enabled }}
      initContainers:
        - name: restore
          image: localhost/bitnami:1
          command: [etcdutl, snapshot, restore, "/init-snapshot/{{ $snapshot.snapshotFilename }}", --data-dir=/bitnami/etcd/data]
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: data, mountPath: /bitnami/etcd}, {name: snapshot, mountPath: /init-snapshot}]
      volumes:
        - name: snapshot
          persistentVolumeClaim: {claimName: {{ $snapshot.existingClaim }}}
      {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Gi}}}
