{{- include "quorate.setup" . }}
{{- /*
The members found a cluster only while the record is absent. It is no part of the release, so it survives rollbacks and
an uninstallation, as the claims do.

A hook could not write it reliably: none runs after `--wait` has timed out or with `--no-hooks`, and it would make every
installation wait. A plain Job cannot change its image, and Helm 3.19 cannot roll back one whose name has changed.
*/}}
{{- if .Values.storage.enabled }}
{{- $name := print .Facts.fullname "-founding" }}
{{- $metadata := include "quorate.metadata" (list . "-founding") }}
{{- $selector := dict "quorate/founding-of" .Facts.fullname }}
{{- $pod := include "quorate.jobPodMetadata" . | fromYaml -}}
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata | nindent 2 }}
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
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- $metadata | nindent 2 }}
spec:
  replicas: 1
  selector:
    matchLabels: {{ toJson $selector }}
  template:
    metadata:
      labels: {{ merge $pod.labels $selector | toJson }}
      annotations: {{ toJson $pod.annotations }}
    spec:
      {{- $shared := include "quorate.pod" . | fromYaml }}
      {{- omit $shared "serviceAccountName" "automountServiceAccountToken" | toYaml | nindent 6 }}
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: true
      # As process 1, the step ignores SIGTERM. It has nothing to finish.
      terminationGracePeriodSeconds: 1
      containers:
        - name: record
          {{- include "quorate.container" . | nindent 10 }}
          command:
            - etcdctl
            - chart
            - record-founding
            - --name={{ .Facts.record }}
            - --record=/record
            - --account=/var/run/secrets/kubernetes.io/serviceaccount
            {{- range $ordinal := until (int .Values.replicas) }}
            - http://{{ $.Facts.fullname }}-{{ $ordinal }}.{{ include "quorate.domain" $ }}:2381
            {{- end }}
          {{- include "quorate.jobResources" . | nindent 10 }}
          volumeMounts:
            - {name: record, mountPath: /record, readOnly: true}
      volumes:
        - name: record
          configMap: {name: {{ .Facts.record }}, optional: true}
{{- end }}
