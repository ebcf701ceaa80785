{{- define "quorate.selector" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: member
{{- end }}

{{- define "quorate.labels" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* Each member's host name is its pod's name in this domain. */}}
{{- define "quorate.domain" -}}
{{ .Release.Name }}-members.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "quorate.scheme" -}}
{{ ternary "https" "http" .Values.tls.clients }}
{{- end }}

{{/* Takes the root context and a member's ordinal. */}}
{{- define "quorate.peerURL" -}}
{{- $root := first . -}}
https://{{ $root.Release.Name }}-{{ last . }}.{{ include "quorate.domain" $root }}:2380
{{- end }}

{{- define "quorate.endpoints" -}}
{{- range $n := until (int .Values.replicas) -}}
{{ if $n }},{{ end }}{{ include "quorate.scheme" $ }}://{{ $.Release.Name }}-{{ $n }}.{{ include "quorate.domain" $ }}:2379
{{- end }}
{{- end }}

{{/* A map of flags as arguments. Helm reads numbers as floats, and the kubelet expands $(NAME). */}}
{{- define "quorate.arguments" -}}
{{- range $name, $value := . }}
- {{ printf "--%s=%v" $name (kindIs "float64" $value | ternary (int64 $value) $value) | replace "$" "$$" | quote }}
{{- end }}
{{- end }}

{{/* The fields that all pods share. */}}
{{- define "quorate.pod" -}}
automountServiceAccountToken: false
# The variables of a service named etcd would look like flags.
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
nodeSelector: {{ toJson .Values.placement.nodeSelector }}
tolerations: {{ toJson .Values.placement.tolerations }}
{{- with .Values.placement.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .Values.serviceAccountName }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The fields that all containers share. */}}
{{- define "quorate.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (default .Chart.AppVersion .Values.image.tag) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "quorate.credentials" -}}
{{- with .Values.backup.credentialsSecret -}}
envFrom:
  - secretRef: {name: {{ quote . }}}
{{- end }}
{{- end }}

{{- define "quorate.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.storage.className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: {storage: {{ quote .Values.storage.size }}}
{{- end }}

{{/* Variables with which etcdctl acts as root, if the volume root is mounted. */}}
{{- define "quorate.rootVariables" -}}
{{- if .Values.tls.clients -}}
- {name: ETCDCTL_CACERT, value: /tls/root/ca.crt}
- {name: ETCDCTL_CERT, value: /tls/root/tls.crt}
- {name: ETCDCTL_KEY, value: /tls/root/tls.key}
{{- end }}
{{- end }}

{{/* A container that runs etcdctl as root. Takes the root context, the container's name, and the arguments. */}}
{{- define "quorate.etcdctl" -}}
{{- $root := first . -}}
- name: {{ index . 1 }}
  {{- include "quorate.container" $root | nindent 2 }}
  command: {{ concat (list "etcdctl") (slice . 2) | toJson | replace "$" "$$" }}
  env:
    - {name: ETCDCTL_ENDPOINTS, value: {{ include "quorate.endpoints" $root | quote }}}
    - {name: ETCDCTL_COMMAND_TIMEOUT, value: 30s}
    {{- include "quorate.rootVariables" $root | nindent 4 }}
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  volumeMounts:
    - {name: root, mountPath: /tls/root, readOnly: true}
{{- end }}

{{- define "quorate.rootVolume" -}}
- name: root
  secret: {secretName: {{ .Release.Name }}-root}
{{- end }}

{{/* Each certificate by its secret's suffix, with its CA's suffix, its common name and its host names, as JSON. */}}
{{- define "quorate.certificates" -}}
{{- $members := printf "*.%s" (include "quorate.domain" .) }}
{{- $service := printf "%s.%s" .Release.Name .Release.Namespace }}
{{- $hosts := list $members .Release.Name $service (printf "%s.svc" $service) (printf "%s.svc.%s" $service .Values.clusterDomain) }}
{{- $all := dict
  "peer" (dict "ca" "peer-ca" "name" "quorate-peer" "hosts" (list $members))
  "server" (dict "ca" "ca" "name" "quorate.server" "hosts" (concat $hosts (list "localhost") .Values.tls.extraHosts))
  "root" (dict "ca" "ca" "name" "root" "hosts" list) }}
{{- range .Values.clients }}
{{- $_ := set $all (printf "client-%s" .name) (dict "ca" "ca" "name" .name "hosts" list) }}
{{- end }}
{{- toJson $all }}
{{- end }}
