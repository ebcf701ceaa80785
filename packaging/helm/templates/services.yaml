apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-members
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
    app.kubernetes.io/component: member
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
  name: {{ quote .Release.Name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  selector: {{- include "quorate.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379}
