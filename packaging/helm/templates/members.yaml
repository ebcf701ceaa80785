{{- if and .Values.rbac.enabled (not .Values.tls.clients) }}
{{- fail "rbac.enabled needs tls.clients, because the users are the certificates' common names" }}
{{- end }}
{{- range untilStep (int .Values.replicas) 7 1 }}
{{- $claim := printf "data-%s-%d" $.Release.Name . }}
{{- if and $.Release.IsInstall (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim) }}
{{- fail (printf "the claim %s is left from a larger cluster: install with its replicas, and then scale down" $claim) }}
{{- end }}
{{- end }}
{{- if gt (len .Release.Name) 52 }}
{{- fail "a StatefulSet's name, and so the release's, may have at most 52 characters" }}
{{- end -}}
# Outside the pod template, so that scaling restarts no member. A member needs the list only when it has no data.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-members
  labels: {{- include "quorate.labels" . | nindent 4 }}
data:
  initial-cluster: "
    {{- range $n := until (int .Values.replicas) -}}
    {{ if $n }},{{ end }}{{ $.Release.Name }}-{{ $n }}={{ include "quorate.peerURL" (list $ $n) }}
    {{- end }}"
{{- if gt (int .Values.replicas) 1 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "quorate.selector" . | nindent 6 }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-members
  replicas: {{ .Values.replicas }}
  # A cluster forms only when all of its members run.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "quorate.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{ merge (include "quorate.selector" . | fromYaml) .Values.podLabels | toJson }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      {{- $members := dict "matchLabels" (include "quorate.selector" . | fromYaml) }}
      {{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $members }}
      affinity:
        podAntiAffinity:
          {{- if .Values.placement.oneMemberPerNode }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $apart }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $apart }}}]
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" .Values.placement.requireEvenZones }}
          labelSelector: {{ toJson $members }}
      # 30 s for the preStop hook, and 30 s for the member.
      terminationGracePeriodSeconds: 60
      containers:
        - name: etcd
          {{- include "quorate.container" . | nindent 10 }}
          command:
            - etcd
            - --name=$(POD_NAME)
            - --zone=$(POD_ZONE)
            - --data-dir=/var/lib/etcd/data
            - --auto-join
            # Otherwise a pod would crash between its removal and its deletion, and `helm upgrade --wait` would fail.
            - --stay-when-removed
            - --initial-cluster=$(INITIAL_CLUSTER)
            - --initial-cluster-token={{ .Release.Namespace }}.{{ .Release.Name }}
            {{- if .Values.restore.from }}
            # The other members must join the restored one, and never form an empty cluster.
            - --initial-cluster-state=existing
            {{- end }}
            - --listen-peer-urls=https://0.0.0.0:2380
            - --initial-advertise-peer-urls=https://$(POD_NAME).{{ include "quorate.domain" . }}:2380
            - --peer-cert-file=/tls/peer/tls.crt
            - --peer-key-file=/tls/peer/tls.key
            - --peer-trusted-ca-file=/tls/peer/ca.crt
            - --peer-client-cert-auth
            # DNS lags behind a pod's new address. The peers' CA signs nothing else, so the certificate is proof enough.
            - --peer-skip-client-san-verification
            - --listen-client-urls={{ include "quorate.scheme" . }}://0.0.0.0:2379
            - --advertise-client-urls={{ include "quorate.scheme" . }}://$(POD_NAME).{{ include "quorate.domain" . }}:2379
            {{- if .Values.tls.clients }}
            - --cert-file=/tls/server/tls.crt
            - --key-file=/tls/server/tls.key
            - --trusted-ca-file=/tls/server/ca.crt
            - --client-cert-auth
            {{- end }}
            - --listen-metrics-urls=http://0.0.0.0:2381
            {{- $flags := deepCopy .Values.flags }}
            {{- with .Values.backup }}
            {{- if .url }}
            {{- $_ := merge $flags (dict "backup-to" .url "backup-keep" .keep) }}
            {{- end }}
            {{- if and .url .recipients }}
            {{- $_ := set $flags "backup-recipients" (join "," .recipients) }}
            {{- end }}
            {{- end }}
            {{- include "quorate.arguments" $flags | trim | nindent 12 }}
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
                configMapKeyRef: {name: {{ .Release.Name }}-members, key: initial-cluster}
            - {name: ETCDCTL_ENDPOINTS, value: "{{ include "quorate.scheme" . }}://localhost:2379"}
            {{- include "quorate.rootVariables" . | nindent 12 }}
          {{- include "quorate.credentials" . | nindent 10 }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # Readiness and the disruption budget do not show whether the other members could keep a quorum.
          lifecycle:
            preStop:
              exec:
                command: [etcdctl, member, ok-to-stop, --self, --wait, --wait-timeout=15s]
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 5
            failureThreshold: {{ div .Values.startupSeconds 5 }}
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 5
            failureThreshold: 8
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/etcd}
            - {name: peer, mountPath: /tls/peer, readOnly: true}
            - {name: server, mountPath: /tls/server, readOnly: true}
            - {name: root, mountPath: /tls/root, readOnly: true}
      volumes:
        - name: peer
          secret: {secretName: {{ .Release.Name }}-peer}
        - name: server
          secret: {secretName: {{ .Release.Name }}-server}
        {{- include "quorate.rootVolume" . | nindent 8 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec: {{- include "quorate.claim" . | nindent 8 }}
