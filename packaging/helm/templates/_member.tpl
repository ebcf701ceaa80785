{{/* What decides whether Kubernetes restarts the members. It is empty if it restarts none. */}}
{{- define "quorate.templateHash" -}}
{{- if eq .Values.updateStrategy "RollingUpdate" }}
{{- include "quorate.memberTemplate" . | fromYaml | toJson | sha256sum | trunc 16 }}
{{- end }}
{{- end }}

{{/* The StatefulSet's pod template. It does not depend on replicas, so that scaling restarts no member. */}}
{{- define "quorate.memberTemplate" -}}
{{- $config := print .Facts.fullname "-members" }}
{{- $scheme := include "quorate.scheme" . }}
{{- $host := printf "$(POD_NAME).%s" (include "quorate.domain" .) }}
{{- $members := dict "matchLabels" (include "quorate.selector" . | fromYaml) }}
{{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $members }}
{{- $spread := dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $apart)) }}
{{- if .Values.placement.oneMemberPerNode }}
{{- $spread = dict "requiredDuringSchedulingIgnoredDuringExecution" (list $apart) }}
{{- end }}
{{- $affinity := deepCopy .Values.placement.affinity }}
{{- $_ := set $affinity "podAntiAffinity" (dig "podAntiAffinity" $spread $affinity) -}}
metadata:
  labels: {{ merge (include "quorate.selector" . | fromYaml) .Values.podLabels | toJson }}
  {{- $annotations := deepCopy .Values.podAnnotations }}
  {{- /* A pod reads the password once, so a new one must restart it. Four digits are too few to reveal it. */}}
  {{- if and .Values.rbac.rootPassword (not .Facts.byCertificate) }}
  {{- $_ = set $annotations "quorate/password" (print .Facts.fullname .Values.rbac.rootPassword | sha256sum | trunc 4) }}
  {{- end }}
  annotations: {{ toJson $annotations }}
spec:
  {{- include "quorate.pod" . | nindent 2 }}
  affinity: {{ toJson $affinity }}
  topologySpreadConstraints:
    - topologyKey: topology.kubernetes.io/zone
      maxSkew: 1
      whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" .Values.placement.requireEvenZones }}
      labelSelector: {{ toJson $members }}
  # The preStop hook's wait, 15 s for its last examination, and 30 s for the member.
  terminationGracePeriodSeconds: {{ add .Values.safety.stopWaitSeconds 45 }}
  {{- if .Values.storage.enabled }}
  initContainers:
    {{- include "quorate.volumePermissions" . | nindent 4 }}
    - name: prepare-volume
      {{- include "quorate.container" . | nindent 6 }}
      command: [etcdctl, chart, prepare-volume, --data-dir=/var/lib/etcd/data, "--own-endpoint={{ $scheme }}://{{ $host }}:2379"]
      env:
        - name: POD_NAME
          valueFrom:
            fieldRef: {fieldPath: metadata.name}
        - name: ETCDCTL_ENDPOINTS
          valueFrom:
            configMapKeyRef: {name: {{ $config }}, key: endpoints}
        - {name: ETCDCTL_COMMAND_TIMEOUT, value: 3s}
        {{- include "quorate.rootVariables" . | nindent 8 }}
      resources: {{ toJson .Values.resources }}
      volumeMounts:
        - {name: {{ .Values.storage.claimName }}, mountPath: /var/lib/etcd}
        - {name: root, mountPath: /tls/root, readOnly: true}
  {{- end }}
  containers:
    - name: etcd
      {{- include "quorate.container" . | nindent 6 }}
      command:
        - etcd
        - --name=$(POD_NAME)
        - --zone=$(POD_ZONE)
        - --data-dir=/var/lib/etcd/data
        - --auto-join
        # Otherwise a pod would crash between its removal and its deletion, and `helm upgrade --wait` would fail.
        - --stay-when-removed
        - --initial-cluster=$(INITIAL_CLUSTER)
        - --initial-cluster-token={{ .Release.Namespace }}.{{ .Facts.fullname }}
        - --listen-peer-urls=https://0.0.0.0:2380
        - --initial-advertise-peer-urls=https://{{ $host }}:2380
        - --peer-cert-file=/tls/peer/tls.crt
        - --peer-key-file=/tls/peer/tls.key
        - --peer-trusted-ca-file=/tls/peer/ca.crt
        - --peer-client-cert-auth
        # DNS lags behind a pod's new address. The peers' CA signs nothing else, so the certificate is proof enough.
        - --peer-skip-client-san-verification
        - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
        - --advertise-client-urls={{ $scheme }}://{{ $host }}:2379
        {{- if .Values.tls.clients }}
        - --cert-file=/tls/server/tls.crt
        - --key-file=/tls/server/tls.key
        {{- end }}
        {{- if .Facts.byCertificate }}
        - --trusted-ca-file=/tls/server/ca.crt
        - --client-cert-auth
        {{- end }}
        {{- if .Values.rbac.enabled }}
        - --bootstrap-auth-dir=/bootstrap-auth
        {{- end }}
        {{- if .Facts.tokenSecret }}
        - --auth-token=jwt,sign-method=HS256,ttl=10m,priv-key=/bootstrap-auth/token-key
        {{- end }}
        - --listen-metrics-urls=http://0.0.0.0:2381
        {{- include "quorate.flags" . | nindent 8 }}
      env:
        - name: POD_NAME
          valueFrom:
            fieldRef: {fieldPath: metadata.name}
        # Empty unless Kubernetes copies the node's topology labels to its pods.
        - name: POD_ZONE
          valueFrom:
            fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
        - name: INITIAL_CLUSTER
          valueFrom:
            configMapKeyRef: {name: {{ $config }}, key: initial-cluster}
        - name: ETCD_INITIAL_CLUSTER_STATE
          valueFrom:
            configMapKeyRef: {name: {{ $config }}, key: initial-cluster-state, optional: true}
        # An existing certificate need not be valid for localhost.
        - {name: ETCDCTL_ENDPOINTS, value: "{{ $scheme }}://{{ empty .Values.tls.existingSecrets.server | ternary "localhost" $host }}:2379"}
        {{- include "quorate.rootVariables" . | nindent 8 }}
        {{- range .Values.extraEnvVars }}
        - {{ toJson . }}
        {{- end }}
      {{- if or .Values.storage.enabled .Values.backup.credentialsSecret }}
      envFrom:
        {{- with .Values.backup.credentialsSecret }}
        - secretRef: {name: {{ quote . }}}
        {{- end }}
        {{- if .Values.storage.enabled }}
        # Once the founding is recorded, members without data wait, and form no empty cluster.
        - configMapRef: {name: {{ .Facts.record }}, optional: true}
        {{- end }}
      {{- end }}
      ports:
        - {name: client, containerPort: 2379}
        - {name: peer, containerPort: 2380}
        - {name: metrics, containerPort: 2381}
      {{- with int .Values.safety.stopWaitSeconds }}
      # Readiness and the disruption budget do not show whether the other members could keep a quorum.
      lifecycle:
        preStop:
          exec:
            command: [etcdctl, member, ok-to-stop, --self, --wait, --wait-timeout={{ . }}s]
      {{- end }}
      startupProbe:
        httpGet: {path: /livez, port: metrics}
        periodSeconds: 5
        failureThreshold: {{ div .Values.startupSeconds 5 }}
      livenessProbe: {{ merge (dict "httpGet" (dict "path" "/livez" "port" "metrics")) .Values.livenessProbe | toJson }}
      readinessProbe: {{ merge (dict "httpGet" (dict "path" "/readyz" "port" "metrics")) .Values.readinessProbe | toJson }}
      resources: {{ toJson .Values.resources }}
      volumeMounts:
        - {name: {{ .Values.storage.claimName }}, mountPath: /var/lib/etcd}
        - {name: peer, mountPath: /tls/peer, readOnly: true}
        - {name: server, mountPath: /tls/server, readOnly: true}
        - {name: root, mountPath: /tls/root, readOnly: true}
        {{- if .Values.rbac.enabled }}
        - {name: bootstrap-auth, mountPath: /bootstrap-auth, readOnly: true}
        {{- end }}
        {{- range .Values.extraVolumeMounts }}
        - {{ toJson . }}
        {{- end }}
    {{- if .Values.storage.enabled }}
    - name: founding
      {{- include "quorate.container" . | nindent 6 }}
      command: [etcdctl, chart, record-founding, --name={{ .Facts.record }}, --record=/record, --account=/account, "http://127.0.0.1:2381"]
      # Equal, so that the pod keeps its quality of service class.
      resources:
        requests: {cpu: 20m, memory: 32Mi}
        limits: {cpu: 20m, memory: 32Mi}
      volumeMounts:
        - {name: record, mountPath: /record, readOnly: true}
        - {name: founding, mountPath: /account, readOnly: true}
    {{- end }}
  volumes:
    {{- range list "peer" "server" "root" }}
    {{- include "quorate.certificateVolume" (list $ . false) | nindent 4 }}
    {{- end }}
    {{- if .Values.rbac.enabled }}
    - name: bootstrap-auth
      projected:
        sources:
          - configMap: {name: {{ $config }}, items: [{key: clients.json, path: clients.json}]}
          {{- with .Facts.passwordSecret }}
          # As the chart's own logins and all other pods read it, with any final newline.
          - secret: {name: {{ quote . }}, items: [{key: {{ quote $.Values.rbac.existingSecretKey }}, path: root-password-verbatim}]}
          {{- end }}
          {{- with .Facts.tokenSecret }}
          - secret: {name: {{ . }}, items: [{key: token, path: token-key}]}
          {{- end }}
    {{- end }}
    {{- if .Values.storage.enabled }}
    - name: record
      configMap: {name: {{ .Facts.record }}, optional: true}
    - name: founding
      secret: {secretName: {{ .Facts.fullname }}-founding, optional: true}
    {{- else }}
    - {name: {{ .Values.storage.claimName }}, emptyDir: {}}
    {{- end }}
    {{- range .Values.extraVolumes }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
