{{- define "quorate.rbacJob" -}}
backoffLimit: 20
template:
  metadata: {{- include "quorate.jobPodMetadata" . | nindent 4 }}
  spec:
    {{- include "quorate.pod" . | nindent 4 }}
    restartPolicy: OnFailure
    initContainers:
      {{- $root := empty .Facts.passwordSecret | ternary (list "root" "--no-password") (list "root:$(PASSWORD)") }}
      {{- include "quorate.etcdctl" (concat (list . "root" "user" "add" "--if-not-exists") $root) | nindent 6 }}
      {{- include "quorate.etcdctl" (list . "root-role" "role" "add" "root" "--if-not-exists") | nindent 6 }}
      {{- include "quorate.etcdctl" (list . "root-grant" "user" "grant-role" "root" "root") | nindent 6 }}
      {{- if and .Facts.passwordSecret .Facts.byCertificate }}
      # A user that exists keeps its password. This step fails if that is not the one in the Secret.
      {{- include "quorate.etcdctl" (list . "password" "user" "get" "root" "--user=root:$(PASSWORD)") | nindent 6 }}
      {{- end }}
      {{- range .Facts.byCertificate | ternary .Values.clients list }}
      {{- $permit := list "role" "grant-permission" "--prefix" "--" .name (default "readwrite" .permission) (default "" .prefix) }}
      {{- include "quorate.etcdctl" (list $ (print "user-" .name) "user" "add" .name "--no-password" "--if-not-exists") | nindent 6 }}
      {{- include "quorate.etcdctl" (list $ (print "role-" .name) "role" "add" .name "--if-not-exists") | nindent 6 }}
      {{- include "quorate.etcdctl" (concat (list $ (print "permit-" .name)) $permit) | nindent 6 }}
      {{- include "quorate.etcdctl" (list $ (print "grant-" .name) "user" "grant-role" .name .name) | nindent 6 }}
      {{- end }}
    containers: {{- include "quorate.etcdctl" (list . "enable" "auth" "enable") | nindent 6 }}
    volumes: {{- include "quorate.certificateVolume" (list . "root" false) | nindent 6 }}
{{- end }}

{{- include "quorate.setup" . }}
{{- if .Values.rbac.enabled }}
---
# The members enable authentication when they start. This job adds the clients that an upgrade brings.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "quorate.metadata" (list . "-rbac") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # Helm does not delete a hook that has failed, not even with the release.
  ttlSecondsAfterFinished: 3600
  {{- include "quorate.rbacJob" . | nindent 2 }}
{{- with .Facts.tokenSecret }}
{{- $metadata := include "quorate.metadata" (list $ (trimPrefix $.Facts.fullname .)) }}
---
# The key that signs tokens. Members read it once, so it must not change while one runs.
apiVersion: v1
kind: Secret
{{- if $.Facts.canRead }}
metadata:
  {{- $metadata | nindent 2 }}
  # Otherwise a rollback to a revision without it would keep the remaining pods from starting.
  annotations: {helm.sh/resource-policy: keep}
{{- if and $.Facts.isTokenKeyNew $.Facts.pods (toJson $.Facts.set | contains (quote .)) (not $.Values.safety.force) }}
{{- /* The advised force would also replace a missing CA, so that refusal comes first. */}}
{{- $_ := include (print $.Template.BasePath "/generated-certificates.yaml") $ }}
{{- fail (printf "the Secret %s is missing, and pods with a new key would reject the others' tokens. To draw a new key, upgrade with your current values and --set safety.force=true. Then upgrade with --set safety.force=false, and change podAnnotations so that all pods restart" .) }}
{{- end }}
data:
  token: {{ $.Facts.tokenKey }}
{{- else }}
# A template would draw another key at each sync. Kubernetes fills this Secret once, for an account without permissions.
type: kubernetes.io/service-account-token
metadata:
  {{- $metadata | nindent 2 }}
  annotations: {kubernetes.io/service-account.name: {{ . }}, argocd.argoproj.io/sync-wave: "-1"}
---
apiVersion: v1
kind: ServiceAccount
automountServiceAccountToken: false
metadata:
  {{- $metadata | nindent 2 }}
  # Kubernetes deletes the Secret if the account does not exist yet.
  annotations: {argocd.argoproj.io/sync-wave: "-2"}
{{- end }}
{{- end }}
{{- with .Values.rbac.rootPassword }}
---
apiVersion: v1
kind: Secret
metadata: {{- include "quorate.metadata" (list $ "") | nindent 2 }}
data:
  {{ quote $.Values.rbac.existingSecretKey }}: {{ b64enc . }}
{{- end }}
{{- end }}
