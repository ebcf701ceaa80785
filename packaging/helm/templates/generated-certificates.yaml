{{- if eq .Values.tls.provider "generated" }}
{{- $authorities := dict }}
{{- range list "ca" "peer-ca" }}
{{- $name := printf "%s-%s" $.Release.Name . }}
{{- $old := (lookup "v1" "Secret" $.Release.Namespace $name).data }}
{{- $ca := "" }}
{{- if $old }}
{{- $ca = buildCustomCert (get $old "tls.crt") (get $old "tls.key") }}
{{- else }}
{{- $ca = genCA $name 3650 }}
{{- end }}
{{- $_ := set $authorities . $ca }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
data:
  tls.crt: {{ b64enc $ca.Cert }}
  tls.key: {{ b64enc $ca.Key }}
{{- end }}
{{- range $suffix, $wanted := include "quorate.certificates" . | fromJson }}
{{- $name := printf "%s-%s" $.Release.Name $suffix }}
{{- $ca := get $authorities $wanted.ca }}
{{- $old := lookup "v1" "Secret" $.Release.Namespace $name }}
{{- $subject := list $wanted $ca.Cert $.Values.tls.validityDays | toJson | sha256sum }}
{{- $renewal := dig "metadata" "annotations" "quorate/renew-after" "0" $old }}
{{- $data := $old.data }}
{{- if or (ne (dig "metadata" "annotations" "quorate/subject" "" $old) $subject) (gt (unixEpoch now | int64) (int64 $renewal)) }}
{{- $new := genSignedCert $wanted.name nil $wanted.hosts (int $.Values.tls.validityDays) $ca }}
{{- $data = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) "ca.crt" (b64enc $ca.Cert) }}
{{- $renewal = add (unixEpoch now) (mul $.Values.tls.validityDays 43200) }}
{{- end }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
  # An upgrade keeps the certificate unless its subject has changed, or half of its validity has passed.
  annotations:
    quorate/subject: {{ quote $subject }}
    quorate/renew-after: {{ quote $renewal }}
data: {{ toJson $data }}
{{- end }}
{{- end }}
