{{- include "quorate.setup" . }}
{{- $service := .Values.service -}}
apiVersion: v1
kind: Service
metadata:
  {{- $suffix := trimPrefix .Facts.fullname .Facts.headless }}
  {{- include "quorate.metadata" (list . $suffix (dict "app.kubernetes.io/component" "member")) | nindent 2 }}
spec:
  clusterIP: None
  # Members find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {{- include "quorate.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
    - {name: metrics, port: 2381}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "quorate.metadata" (list . "") | nindent 2 }}
  {{- with $service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ $service.type }}
  {{- if and (eq $service.type "LoadBalancer") $service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson $service.loadBalancerSourceRanges }}
  {{- end }}
  selector: {{- include "quorate.selector" . | nindent 4 }}
  ports:
    - name: client
      port: {{ $service.port }}
      targetPort: 2379
      {{- if and (ne $service.type "ClusterIP") $service.nodePort }}
      nodePort: {{ $service.nodePort }}
      {{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "quorate.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "quorate.selector" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  # The chart knows neither the address of DNS nor that of the backup.
  egress: [{}]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "quorate.selector" . | nindent 14 }}
    - from:
        - podSelector:
            matchLabels: {"{{ .Facts.fullname }}-client": "true"}
        {{- range .Values.networkPolicy.clients }}
        - {{ toJson . }}
        {{- end }}
      ports: [{port: 2379}]
    - ports: [{port: 2381}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "quorate.metadata" (list . "-jobs") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {quorate/job-of: {{ quote .Facts.fullname }}}
  policyTypes: [Egress]
  egress: [{}]
{{- end }}
