{{- include "quorate.setup" . }}
{{- /*
The members found a cluster only while the record is absent. It is no part of the release, so it survives rollbacks and
an uninstallation, as the claims do. A container beside each member writes it. A hook could not do that reliably: none
runs after `--wait` has timed out or with `--no-hooks`, and it would make every installation wait.

That container gets its token from a Secret, so that the pods keep their own account, with its pull secrets and its
workload identity, and the members get no token.
*/}}
{{- if .Values.storage.enabled }}
{{- $name := print .Facts.fullname "-founding" }}
{{- $metadata := include "quorate.metadata" (list . "-founding") -}}
apiVersion: v1
kind: ServiceAccount
automountServiceAccountToken: false
metadata:
  {{- $metadata | nindent 2 }}
  # Kubernetes deletes the Secret if the account does not exist yet.
  annotations: {argocd.argoproj.io/sync-wave: "-2"}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata:
  {{- $metadata | nindent 2 }}
  annotations: {kubernetes.io/service-account.name: {{ $name }}, argocd.argoproj.io/sync-wave: "-1"}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $metadata | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ .Facts.record }}], verbs: [create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
{{- end }}
