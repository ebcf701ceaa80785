{{- include "quorate.setup" . }}
{{- /*
Helm never runs the pre-upgrade hook of an installation. Argo CD renders every sync as an installation, and runs it first.
A rollback runs the hook of the revision that it returns to.
*/}}
{{- $phases := list "rollback" }}
{{- /* Without a ready pod, no member can be removed. The checks have allowed that only if it is harmless or forced. */}}
{{- $peers := .Facts.config.peers | default .Facts.peers }}
{{- $hasWork := .Facts.shrinks | ternary .Facts.ready (or .Facts.isChanged .Facts.passwordSecret (eq (get .Facts.config "rbac") "true") (ne $peers .Facts.peers)) }}
{{- if or (not .Facts.canRead) (and $hasWork (not .Facts.isNewCluster)) }}
{{- $phases = append $phases "upgrade" }}
{{- end }}
{{- range $phase := $phases }}
{{- with $ }}
{{- $isUpgrade := eq $phase "upgrade" }}
{{- $isSync := and $isUpgrade (not .Facts.canRead) }}
{{- /* The job finds the change by comparing with the ConfigMap. An upgrade that can read the cluster tells it instead. */}}
{{- $knowsChange := and $isUpgrade .Facts.canRead }}
{{- $template := $knowsChange | ternary (.Facts.restarts | ternary "changed" "") .Facts.templateHash }}
{{- $checksFormer := and $isSync (not .Chart.IsRoot) (not .Values.nameOverride) (not .Values.fullnameOverride) }}
{{- $certificates := include "quorate.certificates" . | fromJson }}
{{- $passwordSecret := .Values.rbac.existingSecret }}
{{- with .Values.rbac.rootPassword }}
{{- $passwordSecret = printf "%s-%s" $.Facts.fullname $phase }}
---
# The job tries the password that the change brings, which the release's Secret does not have yet.
apiVersion: v1
kind: Secret
metadata:
  {{- include "quorate.metadata" (list $ (print "-" $phase)) | nindent 2 }}
  annotations:
    helm.sh/hook: pre-{{ $phase }}
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
data:
  {{ quote $.Values.rbac.existingSecretKey }}: {{ b64enc . }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "quorate.metadata" (list . (print "-" $phase)) | nindent 2 }}
  annotations:
    helm.sh/hook: pre-{{ $phase }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # Less than Helm's default timeout, so that a job that starts late does not act after Helm has given up.
  activeDeadlineSeconds: 240
  template:
    metadata: {{- include "quorate.jobPodMetadata" . | nindent 6 }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      restartPolicy: Never
      # An image that cannot run, or a flag that it does not know, fails here and not in a member.
      initContainers:
        - name: flags
          {{- include "quorate.container" . | nindent 10 }}
          command:
            - etcd
            {{- include "quorate.flags" . | nindent 12 }}
            - --version
          {{- include "quorate.jobResources" . | nindent 10 }}
      containers:
        - name: prepare
          {{- include "quorate.container" . | nindent 10 }}
          command:
            - etcdctl
            - chart
            - prepare-upgrade
            - --running=/running
            - --initial-cluster={{ include "quorate.initialCluster" (list . .Values.replicas) }}
            - --template={{ $template }}
            - --service=http://{{ .Facts.fullname }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:{{ .Values.service.port }}
            - --peers={{ .Facts.peers }}
            - --ephemeral={{ not .Values.storage.enabled }}
            - --no-login={{ not (or .Facts.byCertificate .Facts.passwordSecret) }}
            - --force={{ and $isUpgrade .Values.safety.force }}
            {{- if $knowsChange }}
            - --running-cluster={{ include "quorate.initialCluster" (list . .Facts.replicasBefore) }}
            {{- else }}
            - --claim-name={{ .Values.storage.claimName }}
            {{- end }}
            {{- if not $isUpgrade }}
            - --rollback
            - --keys={{ .Facts.keyDigests }}
            {{- end }}
            {{- if and $isSync (eq .Values.tls.provider "generated") $certificates }}
            - --replaces-ca
            {{- end }}
            {{- if $checksFormer }}
            - --former=/former
            {{- end }}
          env:
            - {name: ETCDCTL_ENDPOINTS, value: {{ include "quorate.endpoints" . | quote }}}
            - {name: ETCDCTL_DIAL_TIMEOUT, value: 5s}
            {{- /* Also for the change that switches TLS off. */}}
            {{- if or .Values.tls.clients (hasKey $certificates "root") }}
            {{- include "quorate.rootCertificateVariables" . | nindent 12 }}
            {{- end }}
            {{- with $passwordSecret }}
            # Optional, because a parent may create the Secret in the change that enables authentication.
            - name: ROOT_PASSWORD
              valueFrom:
                secretKeyRef: {name: {{ quote . }}, key: {{ quote $.Values.rbac.existingSecretKey }}, optional: true}
            - {name: ETCDCTL_USER, value: "root:$(ROOT_PASSWORD)"}
            {{- end }}
          {{- include "quorate.jobResources" . | nindent 10 }}
          volumeMounts:
            - {name: root, mountPath: /tls/root, readOnly: true}
            - {name: running, mountPath: /running, readOnly: true}
            {{- if $checksFormer }}
            - {name: former, mountPath: /former, readOnly: true}
            {{- end }}
      # None of these exists before the first sync.
      volumes:
        {{- include "quorate.certificateVolume" (list . "root" true) | nindent 8 }}
        - name: running
          configMap: {name: {{ .Facts.fullname }}-members, optional: true}
        {{- if $checksFormer }}
        - name: former
          configMap: {name: {{ .Release.Name }}-members, optional: true}
        {{- end }}
{{- end }}
{{- end }}
