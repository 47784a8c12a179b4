{{- /* No policy selects the pods of apps: it would close the ports of the apps, too. */}}
{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "callboard.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "callboard.labels" . | nindent 4 }}
spec:
  podSelector: {{- include "callboard.nodePods" . | nindent 4 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 50002, protocol: TCP }, { port: 50002, protocol: UDP }]
      from:
        - podSelector: {{- include "callboard.nodePods" . | nindent 12 }}
        - namespaceSelector:
            matchExpressions:
              - { key: kubernetes.io/metadata.name, operator: In, values: {{ include "callboard.namespaces" . }} }
          podSelector:
            matchLabels: { callboard/sidecar-of: {{ include "callboard.id" . }} }
    {{- with .Values.networkPolicy.metricsFrom }}
    - ports: [{ port: 9090, protocol: TCP }]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
    {{- with .Values.clusterApi.from }}
    - ports: [{ port: 3500, protocol: TCP }, { port: 9640, protocol: TCP }]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
{{- if .Values.ingress.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "callboard.name" . }}-ingress
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "callboard.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "callboard.selector" (list . "ingress") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 8080, protocol: TCP }]
{{- end }}
{{- if .Values.injector.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "callboard.name" . }}-injector
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "callboard.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "callboard.selector" (list . "injector") | nindent 6 }}
  # The injector calls nothing. No selector can name the API server, so its port is open to all.
  policyTypes: [Ingress, Egress]
  ingress:
    - ports: [{ port: 8443, protocol: TCP }]
{{- end }}
{{- end }}
