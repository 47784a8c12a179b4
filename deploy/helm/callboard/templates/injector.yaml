{{- if .Values.injector.enabled }}
{{- $name := printf "%s-injector" (include "callboard.name" .) }}
{{- $host := printf "%s.%s.svc" $name .Release.Namespace }}
{{- $selector := include "callboard.selector" (list . "injector") }}
{{- $issuer := .Values.injector.issuerRef }}
{{- $settings := dict
  "image" (include "callboard.image" .)
  "imagePullPolicy" .Values.image.pullPolicy
  "imagePullSecrets" .Values.image.pullSecrets
  "release" (include "callboard.id" .)
  "join" (printf "%s:50002" (include "callboard.nodes" .))
  "audience" (include "callboard.audience" .)
  "secret" (include "callboard.secret" .)
  "apiToken" .Values.sidecar.apiToken
  "resources" .Values.sidecar.resources
  "securityContext" (include "callboard.containerSecurity" (list . .Values.sidecar) | fromYaml)
  "extraArgs" (ternary (prepend .Values.sidecar.extraArgs "--built-in") .Values.sidecar.extraArgs .Values.sidecar.builtIn)
  | toPrettyJson }}
{{- if $issuer }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "callboard.labels" . | nindent 4 }}
spec:
  secretName: {{ $name }}
  dnsNames: [{{ $host }}]
  issuerRef: {{- toYaml $issuer | nindent 4 }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "callboard.labels" . | nindent 4 }}
data:
  sidecar.json: | {{- $settings | nindent 4 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "callboard.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.injector.replicas }}
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (fromYaml $selector) .Values.injector.podLabels | toYaml | nindent 8 }}
      # The injector reads its settings at its start, so new settings need new pods.
      annotations:
        {{- merge (dict "callboard/settings" (sha256sum $settings)) .Values.injector.podAnnotations | toYaml | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- include "callboard.pullSecrets" . | nindent 6 }}
      {{- include "callboard.podSettings" (list . .Values.injector) | nindent 6 }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- $selector | nindent 14 }}
      containers:
        - name: injector
          image: {{ include "callboard.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - injector
            - --port=8443
            - --sidecar=/etc/callboard/settings/sidecar.json
            - --tls-cert=/etc/callboard/tls/tls.crt
            - --tls-key=/etc/callboard/tls/tls.key
          ports:
            - { name: https, containerPort: 8443 }
          readinessProbe:
            httpGet: { path: /healthz, port: https, scheme: HTTPS }
            periodSeconds: 5
          livenessProbe:
            httpGet: { path: /healthz, port: https, scheme: HTTPS }
            timeoutSeconds: 5
          # The service learns of a stop a little late.
          lifecycle: { preStop: { sleep: { seconds: 5 } } }
          securityContext: {{- include "callboard.containerSecurity" (list . .Values.injector) | nindent 12 }}
          resources: {{- toYaml .Values.injector.resources | nindent 12 }}
          volumeMounts:
            - { name: settings, mountPath: /etc/callboard/settings, readOnly: true }
            - { name: tls, mountPath: /etc/callboard/tls, readOnly: true }
      volumes:
        - { name: settings, configMap: { name: {{ $name }} } }
        - { name: tls, secret: { secretName: {{ $name }} } }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "callboard.labels" . | nindent 4 }}
spec:
  selector: {{- $selector | nindent 4 }}
  ports:
    - { name: https, port: 443, targetPort: https }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "callboard.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $selector | nindent 6 }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: {{ include "callboard.id" . }}
  labels: {{- include "callboard.labels" . | nindent 4 }}
  {{- if $issuer }}
  annotations: { cert-manager.io/inject-ca-from: {{ .Release.Namespace }}/{{ $name }} }
  {{- end }}
webhooks:
  - name: {{ $host }}
    admissionReviewVersions: [v1]
    sideEffects: None
    # An app must not start without its sidecar. Pods without the annotation never depend on the injector.
    failurePolicy: Fail
    matchConditions:
      - name: has-annotation
        expression: has(object.metadata.annotations) && 'dapr.io/enabled' in object.metadata.annotations
    namespaceSelector:
      matchExpressions:
        - { key: kubernetes.io/metadata.name, operator: In, values: {{ include "callboard.namespaces" . }} }
    rules:
      - { apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods], scope: Namespaced }
    # The provisioner or cert-manager adds the caBundle.
    clientConfig:
      service: { name: {{ $name }}, namespace: {{ quote .Release.Namespace }}, path: /inject }
{{- end }}
