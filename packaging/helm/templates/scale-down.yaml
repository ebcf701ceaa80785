{{- $running := dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name) | int }}
{{- if gt $running (int .Values.replicas) }}
{{- $command := list . "prune" "member" "prune" }}
{{- range untilStep (int .Values.replicas) $running 1 }}
{{- $command = append $command (include "quorate.peerURL" (list $ .)) }}
{{- end -}}
# Members must leave the cluster before their pods stop. If this fails, the upgrade changes nothing else.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-shrink
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  template:
    metadata:
      labels: {{ toJson .Values.podLabels }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      restartPolicy: Never
      containers: {{- include "quorate.etcdctl" $command | nindent 8 }}
      volumes: {{- include "quorate.rootVolume" . | nindent 8 }}
{{- end }}
