{{- /* Only the first member is restored, once, and the others join it. An init container would restore again whenever a
volume is lost, and so bring back old data under the ID of a running member. */}}
{{- if and .Values.restore.from .Release.IsInstall }}
{{- /* Every namespace has this ConfigMap. A tool that cannot see it would run the hooks at each sync. */}}
{{- if not (lookup "v1" "ConfigMap" .Release.Namespace "kube-root-ca.crt") }}
{{- fail "restore.from needs `helm install` into an existing namespace, and does not work with `helm template`" }}
{{- end }}
{{- range until 7 }}
{{- $claim := printf "data-%s-%d" $.Release.Name . }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim }}
{{- fail (printf "the claim %s exists: restore into a release of another name" $claim) }}
{{- end }}
{{- end }}
{{- $url := include "quorate.peerURL" (list . 0) -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ .Release.Name }}-0
  labels: {{- include "quorate.selector" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install
    helm.sh/hook-weight: "-1"
    # The default would delete an existing claim of this name.
    helm.sh/hook-delete-policy: hook-failed
spec: {{- include "quorate.claim" . | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-restore
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {{ toJson .Values.podLabels }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: restore
          {{- include "quorate.container" . | nindent 10 }}
          command:
            - etcdutl
            - snapshot
            - restore
            - {{ print (.Values.restore.claim | empty | ternary "" "/source/") .Values.restore.from | replace "$" "$$" | quote }}
            - --data-dir=/var/lib/etcd/data
            - --name={{ .Release.Name }}-0
            - --initial-advertise-peer-urls={{ $url }}
            - --initial-cluster={{ .Release.Name }}-0={{ $url }}
            - --initial-cluster-token={{ .Release.Namespace }}.{{ .Release.Name }}.{{ randAlphaNum 8 }}
            {{- if .Values.restore.identitySecret }}
            - --identity=/identity/identity
            {{- end }}
            {{- include "quorate.arguments" .Values.restore.flags | trim | nindent 12 }}
          {{- include "quorate.credentials" . | nindent 10 }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/etcd}
            {{- if .Values.restore.claim }}
            - {name: source, mountPath: /source, readOnly: true}
            {{- end }}
            {{- if .Values.restore.identitySecret }}
            - {name: identity, mountPath: /identity, readOnly: true}
            {{- end }}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-{{ .Release.Name }}-0}
        {{- with .Values.restore.claim }}
        - name: source
          persistentVolumeClaim: {claimName: {{ quote . }}, readOnly: true}
        {{- end }}
        {{- with .Values.restore.identitySecret }}
        - name: identity
          secret: {secretName: {{ quote . }}}
        {{- end }}
{{- end }}
