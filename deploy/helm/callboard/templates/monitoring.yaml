{{- $wanted := toString .Values.monitoring.enabled }}
{{- if or (eq $wanted "true") (and (eq $wanted "auto") (.Capabilities.APIVersions.Has "monitoring.coreos.com/v1")) }}
{{- $name := include "callboard.name" . }}
{{- $labels := merge (dict) .Values.monitoring.labels (include "callboard.labels" . | fromYaml) | toYaml }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
spec:
  selector: {{- include "callboard.nodePods" . | nindent 4 }}
  podMetricsEndpoints:
    - port: metrics
      interval: {{ .Values.monitoring.interval }}
      # Keeps the label `namespace` of the metrics, which is that of the app.
      honorLabels: true
      # The alarms know the nodes by this name.
      relabelings: [{ action: replace, targetLabel: job, replacement: callboard }]
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}-sidecars
  namespace: {{ quote .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
spec:
  namespaceSelector: { matchNames: {{ include "callboard.namespaces" . }} }
  selector:
    matchLabels: { callboard/sidecar-of: {{ include "callboard.id" . }} }
  podMetricsEndpoints:
    - port: dapr-metrics
      honorLabels: true
      interval: {{ .Values.monitoring.interval }}
      relabelings: [{ action: replace, targetLabel: job, replacement: callboard }]
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
spec: {{- .Files.Get "alarms.yaml" | required "alarms.yaml is missing" | fromYaml | toYaml | nindent 2 }}
{{- end }}
