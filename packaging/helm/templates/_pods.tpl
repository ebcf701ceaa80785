{{/* A map of flags as arguments. Helm reads numbers as floats, and the kubelet expands $(NAME). */}}
{{- define "quorate.arguments" -}}
{{- range $name, $value := . }}
{{- if not (kindIs "invalid" $value) }}
- {{ printf "--%s=%v" $name (kindIs "float64" $value | ternary (int64 $value) $value) | replace "$" "$$" | quote }}
{{- end }}
{{- end }}
{{- end }}

{{/* The flags that come from the values, as arguments. */}}
{{- define "quorate.flags" -}}
{{- $flags := deepCopy .Values.flags }}
{{- /* A flag or a variable can name the target too, as for a share. */}}
{{- with .Values.backup }}
{{- if or (and .url (hasKey $flags "backup-to")) (and .recipients (hasKey $flags "backup-recipients")) (and (ne (toString .keep) $.Facts.defaults.backup.keep) (hasKey $flags "backup-keep")) }}
{{- fail "flags.backup-to, flags.backup-keep and flags.backup-recipients conflict with backup.url, backup.keep and backup.recipients. Set only one of each pair" }}
{{- end }}
{{- if .url }}
{{- $_ := merge $flags (dict "backup-to" .url) }}
{{- end }}
{{- if or .url (ne (toString .keep) $.Facts.defaults.backup.keep) }}
{{- $_ := merge $flags (dict "backup-keep" .keep) }}
{{- end }}
{{- with .recipients }}
{{- $_ := set $flags "backup-recipients" (join "," .) }}
{{- end }}
{{- end }}
{{- /* etcd refuses a setting that is both a flag and a variable. A variable wins over the chart's default. */}}
{{- range .Values.extraEnvVars }}
{{- $flag := trimPrefix "ETCD_" .name | lower | replace "_" "-" }}
{{- if and (hasPrefix "ETCD_" .name) (hasKey $flags $flag) }}
{{- if ne (get $flags $flag | toString) (get $.Facts.defaults.flags $flag | toString) }}
{{- fail (printf "flags.%s and the variable %s are the same setting: remove one" $flag .name) }}
{{- end }}
{{- $_ := unset $flags $flag }}
{{- end }}
{{- end }}
{{- include "quorate.arguments" $flags | trim }}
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
{{- with concat ((.Values.global).imagePullSecrets | default list) .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ if kindIs "map" . }}{{ quote .name }}{{ else }}{{ quote . }}{{ end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The metadata of every pod that is not a member. Its labels are for the network policies. */}}
{{- define "quorate.jobPodMetadata" -}}
labels: {{ merge (dict (print .Facts.fullname "-client") "true" "quorate/job-of" .Facts.fullname) .Values.podLabels | toJson }}
annotations: {{ toJson .Values.jobPodAnnotations }}
{{- end }}

{{/* Takes the root context and an image. global.imageRegistry replaces the image's registry. */}}
{{- define "quorate.image" -}}
{{- $image := last . }}
{{- with ((first .).Values.global).imageRegistry }}
{{- $image = printf "%s/%s" (trimSuffix "/" .) (regexReplaceAll "^(localhost|[^/]*[.:][^/]*)/" $image "") }}
{{- end }}
{{- quote $image }}
{{- end }}

{{/* The fields that all containers share. */}}
{{- define "quorate.container" -}}
image: {{ include "quorate.image" (list . (printf "%s:%s" .Values.image.repository (default .Chart.AppVersion .Values.image.tag))) }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* With limits, because a ResourceQuota can require them. */}}
{{- define "quorate.jobResources" -}}
resources:
  requests: {cpu: 10m, memory: 32Mi}
  limits: {cpu: 500m, memory: 256Mi}
{{- end }}

{{/* The specification of a member's claim. Kubernetes cannot change it, so an empty value keeps the release's own. */}}
{{- define "quorate.claim" -}}
{{- $global := .Values.global | default dict }}
{{- $class := $global.storageClass | default $global.defaultStorageClass }}
{{- $size := "40Gi" }}
{{- range dig "spec" "volumeClaimTemplates" list .Facts.set }}
{{- $class = .spec.storageClassName }}
{{- $size = .spec.resources.requests.storage }}
{{- end -}}
accessModes: [ReadWriteOnce]
{{- with .Values.storage.className | default $class }}
storageClassName: {{ eq . "-" | ternary "" . | quote }}
{{- else }}
{{- if and .Facts.set (kindIs "string" $class) }}
storageClassName: ""
{{- end }}
{{- end }}
resources:
  requests: {storage: {{ .Values.storage.size | default $size | quote }}}
{{- end }}

{{/* An init container for volumes on which Kubernetes does not apply fsGroup, such as hostPath. */}}
{{- define "quorate.volumePermissions" -}}
{{- if .Values.volumePermissions.enabled }}
{{- $context := .Values.podSecurityContext }}
{{- $user := $context.runAsUser | required "volumePermissions needs podSecurityContext.runAsUser" | int64 -}}
- name: volume-permissions
  image: {{ include "quorate.image" (list . .Values.volumePermissions.image) }}
  command: [chown, -R, "{{ $user }}:{{ $context.fsGroup | default $user | int64 }}", /var/lib/etcd]
  securityContext:
    runAsUser: 0
    runAsNonRoot: false
    allowPrivilegeEscalation: false
    readOnlyRootFilesystem: true
    capabilities: {drop: [ALL], add: [CHOWN, DAC_OVERRIDE]}
  resources: {{ toJson .Values.resources }}
  volumeMounts:
    - {name: {{ .Values.storage.claimName }}, mountPath: /var/lib/etcd}
{{- end }}
{{- end }}

{{/* Variables with which etcdctl acts as root: by certificate if the members ask for one, and otherwise by password. */}}
{{- define "quorate.rootVariables" -}}
{{- if .Values.tls.clients }}
{{ include "quorate.rootCertificateVariables" . }}
{{- end }}
{{- if and .Facts.passwordSecret (not .Facts.byCertificate) }}
- name: ROOT_PASSWORD
  valueFrom:
    secretKeyRef: {name: {{ quote .Facts.passwordSecret }}, key: {{ quote .Values.rbac.existingSecretKey }}}
- {name: ETCDCTL_USER, value: "root:$(ROOT_PASSWORD)"}
{{- end }}
{{- end }}

{{- define "quorate.rootCertificateVariables" -}}
- {name: ETCDCTL_CACERT, value: /tls/root/ca.crt}
{{- if or .Values.tls.existingSecrets.root (not .Values.tls.existingSecrets.server) }}
- {name: ETCDCTL_CERT, value: /tls/root/tls.crt}
- {name: ETCDCTL_KEY, value: /tls/root/tls.key}
{{- end }}
{{- end }}

{{/* A container that runs etcdctl as root. Takes the root context, the container's name, and the arguments. */}}
{{- define "quorate.etcdctl" -}}
{{- $root := first . -}}
- name: {{ index . 1 }}
  {{- include "quorate.container" $root | nindent 2 }}
  {{- /* Only the password's variable is for the kubelet to expand. */}}
  command: {{ concat (list "etcdctl") (slice . 2) | toJson | replace "$" "$$" | replace "root:$$(PASSWORD)" "root:$(PASSWORD)" }}
  env:
    - {name: ETCDCTL_ENDPOINTS, value: {{ include "quorate.endpoints" $root | quote }}}
    - {name: ETCDCTL_COMMAND_TIMEOUT, value: 30s}
    {{- /* This also limits the login, whose password hash is slow on a busy node. */}}
    - {name: ETCDCTL_DIAL_TIMEOUT, value: 10s}
    {{- with $root.Facts.passwordSecret }}
    - name: PASSWORD
      valueFrom:
        secretKeyRef: {name: {{ quote . }}, key: {{ quote $root.Values.rbac.existingSecretKey }}}
    {{- end }}
    {{- include "quorate.rootVariables" $root | nindent 4 }}
  {{- include "quorate.jobResources" $root | nindent 2 }}
  volumeMounts:
    - {name: root, mountPath: /tls/root, readOnly: true}
{{- end }}
