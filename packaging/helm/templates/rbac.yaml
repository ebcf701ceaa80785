{{- if .Values.rbac.enabled -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-rbac
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 20
  template:
    metadata:
      labels: {{ toJson .Values.podLabels }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      restartPolicy: OnFailure
      initContainers:
        {{- include "quorate.etcdctl" (list . "root" "user" "add" "root" "--no-password" "--if-not-exists") | nindent 8 }}
        {{- range .Values.clients }}
        {{- $permit := list "role" "grant-permission" "--prefix" "--" .name (default "readwrite" .permission) (default "" .prefix) }}
        {{- include "quorate.etcdctl" (list $ (print "user-" .name) "user" "add" .name "--no-password" "--if-not-exists") | nindent 8 }}
        {{- include "quorate.etcdctl" (list $ (print "role-" .name) "role" "add" .name "--if-not-exists") | nindent 8 }}
        {{- include "quorate.etcdctl" (concat (list $ (print "permit-" .name)) $permit) | nindent 8 }}
        {{- include "quorate.etcdctl" (list $ (print "grant-" .name) "user" "grant-role" .name .name) | nindent 8 }}
        {{- end }}
      containers: {{- include "quorate.etcdctl" (list . "enable" "auth" "enable") | nindent 8 }}
      volumes: {{- include "quorate.rootVolume" . | nindent 8 }}
{{- end }}
