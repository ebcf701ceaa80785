{{- include "quorate.setup" . }}
{{- $pod := include "quorate.jobPodMetadata" . | fromYaml -}}
apiVersion: v1
kind: Pod
metadata:
  {{- include "quorate.metadata" (list . "-test" $pod.labels) | nindent 2 }}
  annotations:
    {{- merge (dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation") $pod.annotations | toYaml | nindent 4 }}
spec:
  {{- include "quorate.pod" . | nindent 2 }}
  restartPolicy: Never
  containers:
    # Every listed member serves a linearizable read, so a member without a pod fails too.
    {{- include "quorate.etcdctl" (list . "members" "endpoint" "health" "--cluster") | nindent 4 }}
    {{- include "quorate.etcdctl" (list . "pods" "endpoint" "health") | nindent 4 }}
    {{- if .Values.backup.url }}
    {{- include "quorate.etcdctl" (list . "backup" "backup" "status" "--cluster") | nindent 4 }}
    {{- end }}
    {{- if .Values.storage.enabled }}
    # Kubernetes does not start this container while the record of the founding is absent.
    - name: founded
      {{- include "quorate.container" . | nindent 6 }}
      command: [etcdctl, version]
      envFrom:
        - configMapRef: {name: {{ .Facts.record }}}
      {{- include "quorate.jobResources" . | nindent 6 }}
    {{- end }}
  volumes: {{- include "quorate.certificateVolume" (list . "root" false) | nindent 4 }}
