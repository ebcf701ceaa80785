{{- $running := dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name) | int }}
{{- /* The claims also show the old size if the StatefulSet was deleted, or an earlier upgrade failed after changing it. */}}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- $ordinal := trimPrefix (printf "data-%s-" $.Release.Name) .metadata.name }}
{{- if and (ne $ordinal .metadata.name) (regexMatch "^[0-9]$" $ordinal) }}
{{- $running = max $running (add1 (atoi $ordinal)) | int }}
{{- end }}
{{- end }}
{{- if gt $running (int .Values.replicas) }}
{{- $command := list . "prune" "member" "prune" (printf "--min-voters=%d" (int .Values.replicas)) }}
{{- range untilStep (int .Values.replicas) $running 1 }}
{{- $command = append $command (include "quorate.peerURL" (list $ .)) }}
{{- end -}}
# Members must leave the cluster before their pods stop. If this fails, the upgrade changes nothing else.
# It runs again after the claims are gone, because a pod that waited for a learner place may have joined meanwhile.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-shrink
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,post-upgrade
    helm.sh/hook-weight: "1"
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
{{- range untilStep (int .Values.replicas) $running 1 }}
---
# A removed member's data can never start again. Helm deletes the claim of this name to make way for the hook, and then
# the hook itself. The StatefulSet's own retention policy would also delete claims after `kubectl scale` or a rollback.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $.Release.Name }}-{{ . }}
  annotations:
    helm.sh/hook: post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: ""
  selector:
    matchLabels: {quorate/no-such-volume: "true"}
  resources:
    requests: {storage: "1"}
{{- end }}
{{- end }}
