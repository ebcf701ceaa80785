{{- include "quorate.setup" . }}
{{- $certificates := include "quorate.certificates" . | fromJson }}
{{- if and (eq .Values.tls.provider "generated") $certificates }}
{{- $now := unixEpoch now | int64 }}
{{- $authorityDays := 3650 }}
{{- $authorities := dict }}
{{- range include "quorate.authorities" . | fromJsonArray }}
{{- $name := printf "%s-%s" $.Facts.fullname . }}
{{- $old := lookup "v1" "Secret" $.Release.Namespace $name }}
{{- $renewal := add $now (mul $authorityDays 43200) }}
{{- $ca := "" }}
{{- if not $old }}
{{- $authority := . }}
{{- range $suffix, $wanted := $certificates }}
{{- $issued := lookup "v1" "Secret" $.Release.Namespace (printf "%s-%s" $.Facts.fullname $suffix) }}
{{- if and (eq $wanted.ca $authority) (dig "metadata" "annotations" "quorate/subject" "" $issued) (not $.Values.safety.force) }}
{{- fail (printf "the Secret %s is missing, and a new CA would reject the certificates that are in use. To replace the CA with an outage, set safety.force=true once. To put it back, take DEPLOYED from the revision with that status in helm history, and run: helm get manifest %s -n %s --revision DEPLOYED | awk -v 'RS=\\n---\\n' '/\\n  name: %[1]s\\n/' | kubectl apply --server-side --field-manager=helm -n %[3]s -f -" $name $.Release.Name $.Release.Namespace) }}
{{- end }}
{{- end }}
{{- $ca = get $.Facts.newAuthorities $name }}
{{- else }}
{{- $due := dig "metadata" "annotations" "quorate/renew-after" "0" $old | int64 }}
{{- if gt $now $due }}
{{- /* With the same name and key, the old and the new CA verify each other's certificates. */}}
{{- $ca = genCAWithKey $name $authorityDays (get $old.data "tls.key" | b64dec) }}
{{- else }}
{{- $ca = buildCustomCert (get $old.data "tls.crt") (get $old.data "tls.key") }}
{{- $renewal = $due }}
{{- end }}
{{- end }}
{{- $_ := set $authorities . $ca }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  {{- include "quorate.metadata" (list $ (print "-" .)) | nindent 2 }}
  annotations:
    quorate/renew-after: {{ quote $renewal }}
data:
  tls.crt: {{ b64enc $ca.Cert }}
  tls.key: {{ b64enc $ca.Key }}
{{- end }}
{{- /* Members report only their own certificates to Prometheus. So the server's comes first, and no client's expires before it. */}}
{{- $serverRenewal := 0 }}
{{- range $suffix := concat (list "server") (without (keys $certificates | sortAlpha) "server") }}
{{- with $wanted := get $certificates $suffix }}
{{- $ca := get $authorities $wanted.ca }}
{{- $old := lookup "v1" "Secret" $.Release.Namespace (printf "%s-%s" $.Facts.fullname $suffix) }}
{{- $subject := list $wanted $ca.Cert $.Values.tls.validityDays | toJson | sha256sum }}
{{- $renewal := dig "metadata" "annotations" "quorate/renew-after" "0" $old | int64 }}
{{- $isEarly := and (not $wanted.hosts) (lt $renewal $serverRenewal) }}
{{- $data := $old.data }}
{{- if or (ne (dig "metadata" "annotations" "quorate/subject" "" $old) $subject) (gt $now $renewal) $isEarly }}
{{- $new := genSignedCert $wanted.name ($wanted.ips | default list) $wanted.hosts (int $.Values.tls.validityDays) $ca }}
{{- $data = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) "ca.crt" (b64enc $ca.Cert) }}
{{- $renewal = add $now (mul $.Values.tls.validityDays 43200) }}
{{- end }}
{{- if eq $suffix "server" }}
{{- $serverRenewal = $renewal }}
{{- end }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  {{- include "quorate.metadata" (list $ (print "-" $suffix)) | nindent 2 }}
  # An upgrade keeps the certificate unless its subject has changed, or half of its validity has passed.
  annotations:
    quorate/subject: {{ quote $subject }}
    quorate/renew-after: {{ quote $renewal }}
data: {{ toJson $data }}
{{- end }}
{{- end }}
{{- if .Values.tls.expiryCheck }}
{{- $suffixes := concat (keys $certificates) (keys $authorities) | sortAlpha }}
---
# Only an upgrade renews these certificates. From some time before one expires, this job fails each day.
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- /* A CronJob's name may have 52 characters. */}}
  {{- $metadata := include "quorate.metadata" (list . "") | fromYaml }}
  {{- set $metadata "name" (printf "%s-expiry" (trunc 45 .Facts.fullname | trimSuffix "-")) | toYaml | nindent 2 }}
spec:
  schedule: "17 9 * * *"
  concurrencyPolicy: Replace
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec:
      backoffLimit: 0
      # A failure stays visible until the next run, but not long after the renewal.
      ttlSecondsAfterFinished: 90000
      template:
        metadata: {{- include "quorate.jobPodMetadata" . | nindent 10 }}
        spec:
          {{- include "quorate.pod" . | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: expiry
              {{- include "quorate.container" . | nindent 14 }}
              command:
                - etcdctl
                - chart
                - check-expiry
                {{- range $suffixes }}
                - /certificates/{{ $.Facts.fullname }}-{{ . }}
                {{- end }}
              {{- include "quorate.jobResources" . | nindent 14 }}
              volumeMounts:
                - {name: certificates, mountPath: /certificates, readOnly: true}
          volumes:
            - name: certificates
              projected:
                sources:
                  {{- range $suffixes }}
                  - secret: {name: {{ $.Facts.fullname }}-{{ . }}, items: [{key: tls.crt, path: {{ $.Facts.fullname }}-{{ . }}}]}
                  {{- end }}
{{- end }}
{{- end }}
