{{- include "quorate.setup" . }}
{{- $restore := .Values.restore }}
{{- $recover := .Values.recover }}
{{- /* Only the first member is restored, once, and the others join it. An init container would restore again whenever a
volume is lost, and so bring back old data under the ID of a running member. */}}
{{- if and (or $restore.from $recover.claim) .Facts.isNewCluster }}
{{- /* A tool that cannot read the cluster would run the hooks at each sync. */}}
{{- if not .Facts.canRead }}
{{- fail "restore.from and recover.claim need `helm install` or `helm upgrade`, and do not work with `helm template` or Argo CD" }}
{{- end }}
{{- $first := printf "%s-0" .Facts.fullname }}
{{- $claim := printf "%s-%s" .Values.storage.claimName $first }}
{{- $url := printf "https://%s.%s:2380" $first (include "quorate.domain" .) }}
{{- $isFile := not (empty (include "quorate.sourceFile" .)) }}
{{- $source := $recover.claim | default $restore.claim }}
{{- if and $isFile (not (lookup "v1" "PersistentVolumeClaim" .Release.Namespace $source)) }}
{{- fail (printf "the claim %s does not exist. If restore or recover is left from an earlier procedure, remove it from your values" $source) }}
{{- end -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $claim }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "quorate.selector" . | nindent 4 }}
  annotations:
    quorate/source: {{ include "quorate.sourceFile" . | quote }}
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
    # The default would delete an existing claim of this name.
    helm.sh/hook-delete-policy: hook-failed
spec: {{- include "quorate.claim" . | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "quorate.metadata" (list . "-restore") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-succeeded,hook-failed
spec:
  backoffLimit: 0
  template:
    metadata: {{- include "quorate.jobPodMetadata" . | nindent 6 }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      restartPolicy: Never
      {{- with include "quorate.volumePermissions" . }}
      initContainers: {{- . | nindent 8 }}
      {{- end }}
      containers:
        - name: restore
          {{- include "quorate.container" . | nindent 10 }}
          command:
            - etcdutl
            {{- if $recover.claim }}
            - recover
            - --data-dir=/source/data
            - --output-dir=/var/lib/etcd/data
            - --name={{ $first }}
            - --peer-urls={{ $url }}
            {{- include "quorate.arguments" $recover.flags | trim | nindent 12 }}
            {{- else }}
            - snapshot
            - restore
            - {{ print ($isFile | ternary "/source/" "") $restore.from | replace "$" "$$" | quote }}
            - --data-dir=/var/lib/etcd/data
            - --name={{ $first }}
            - --initial-advertise-peer-urls={{ $url }}
            - --initial-cluster={{ $first }}={{ $url }}
            - --initial-cluster-token={{ .Release.Namespace }}.{{ .Facts.fullname }}.{{ randAlphaNum 8 }}
            {{- if $restore.identitySecret }}
            - --identity=/identity/identity
            {{- end }}
            {{- include "quorate.arguments" $restore.flags | trim | nindent 12 }}
            {{- end }}
          {{- with .Values.backup.credentialsSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          env: {{ toJson .Values.extraEnvVars }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: {{ .Values.storage.claimName }}, mountPath: /var/lib/etcd}
            {{- if $isFile }}
            - {name: source, mountPath: /source, readOnly: true}
            {{- end }}
            {{- if $restore.identitySecret }}
            - {name: identity, mountPath: /identity, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: {{ .Values.storage.claimName }}
          persistentVolumeClaim: {claimName: {{ $claim }}}
        {{- if $isFile }}
        - name: source
          persistentVolumeClaim: {claimName: {{ quote $source }}, readOnly: true}
        {{- end }}
        {{- with $restore.identitySecret }}
        - name: identity
          secret: {secretName: {{ quote . }}}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
---
# Helm creates it once the job has succeeded. As a hook, it outlives the release.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorate.metadata" (list . "-restored") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "1"
data:
  values: {{ include "quorate.restoreDigest" . | quote }}
{{- end }}
