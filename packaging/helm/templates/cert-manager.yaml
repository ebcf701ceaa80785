{{- if eq .Values.tls.provider "cert-manager" -}}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ .Release.Name }}-self-signed
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  selfSigned: {}
{{- range list "ca" "peer-ca" }}
{{- $name := printf "%s-%s" $.Release.Name . }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
spec:
  secretName: {{ $name }}
  isCA: true
  commonName: {{ $name }}
  duration: 87600h
  # With the same key, a renewed CA still verifies the certificates that it has signed.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: {{ $.Release.Name }}-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
spec:
  ca: {secretName: {{ $name }}}
{{- end }}
{{- range $suffix, $wanted := include "quorate.certificates" . | fromJson }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $.Release.Name }}-{{ $suffix }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
spec:
  secretName: {{ $.Release.Name }}-{{ $suffix }}
  commonName: {{ quote $wanted.name }}
  {{- with $wanted.hosts }}
  dnsNames: {{ toJson . }}
  {{- end }}
  usages: [digital signature, client auth{{ if $wanted.hosts }}, server auth{{ end }}]
  duration: {{ mul $.Values.tls.validityDays 24 }}h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {name: {{ $.Release.Name }}-{{ $wanted.ca }}}
{{- end }}
{{- end }}
