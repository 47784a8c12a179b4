{{- $name := include "callboard.name" . }}
{{- $selector := include "callboard.selector" (list . "ingress") }}
{{- $ingress := .Values.ingress }}
{{- if and (not $ingress.enabled) (or $ingress.routes $ingress.host) }}
{{- fail "ingress.routes and ingress.host need ingress.enabled=true" }}
{{- end }}
{{- if and $ingress.tlsSecret (not $ingress.host) }}
{{- fail "ingress.tlsSecret needs ingress.host: the Ingress object has the certificate" }}
{{- end }}
{{- if $ingress.enabled }}
{{- range .Values.storage.extraArgs }}
{{- if regexMatch "^--(ingress-|proxies-path)" (toString .) }}
{{- fail (printf "%s belongs into ingress.extraArgs: the storage nodes do not serve the ingress" .) }}
{{- end }}
{{- end }}
# The gateways enrol with this account, which has no rights. That of the storage nodes may open the bucket with the backups.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-ingress
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "callboard.labels" . | nindent 4 }}
---
# The outside reaches only these gateways. They hold no copies, so a flood or a crash here costs no group its majority.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-ingress
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "callboard.labels" . | nindent 4 }}
spec:
  replicas: {{ $ingress.replicas }}
  strategy: { rollingUpdate: { maxUnavailable: 0 } }
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (fromYaml $selector) $ingress.podLabels | toYaml | nindent 8 }}
      annotations:
        {{- merge (dict) $ingress.podAnnotations (dict "prometheus.io/scrape" "true" "prometheus.io/port" "9090") | toYaml | nindent 8 }}
    spec:
      serviceAccountName: {{ $name }}-ingress
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- include "callboard.pullSecrets" . | nindent 6 }}
      # Longer than the two times in the arguments.
      terminationGracePeriodSeconds: 60
      {{- include "callboard.podSettings" (list . $ingress) | nindent 6 }}
      topologySpreadConstraints:
        {{- range prepend (ternary (list "topology.kubernetes.io/zone") (list) .Values.zones.enabled) "kubernetes.io/hostname" }}
        - maxSkew: 1
          topologyKey: {{ . }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- $selector | nindent 14 }}
        {{- end }}
      containers:
        - name: callboard
          image: {{ include "callboard.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - run
            - --role=gateway
            - --node-name=$(POD_NAME)
            - --data-dir=/var/lib/callboard
            - --join={{ include "callboard.nodes" . }}:50002
            - --advertise=$(POD_IP)
            - --enrol-as=ingress
            - --service-account-token=/var/run/secrets/callboard/token
            - --cluster-authority=$(CLUSTER_AUTHORITY)
            - --enable-console=false
            # The APIs stay on loopback.
            - --dapr-public-port=3501
            - --metrics-listen-address=0.0.0.0,[::]
            # The service learns of a stop a little late. The node serves until it has.
            - --dapr-block-shutdown-duration=5s
            - --dapr-graceful-shutdown-seconds=30
            - --ingress-port=8080
            - --ingress-listen-addresses=0.0.0.0,[::]
            {{- range $ingress.routes }}
            - {{ printf "--ingress-route=%s" . | quote }}
            {{- end }}
            {{- range $ingress.trustedProxies }}
            - {{ printf "--ingress-trusted-proxies=%s" . | quote }}
            {{- end }}
            {{- range $ingress.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            {{- include "callboard.nodeVariables" . | nindent 12 }}
            - name: CLUSTER_AUTHORITY
              {{ include "callboard.fromSecret" (list . "cluster-authority") }}
            # The API token of the storage nodes could stop them.
            - name: DAPR_API_TOKEN
              {{ include "callboard.fromSecret" (list . "ingress-token") }}
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            {{- with $ingress.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - { name: ingress, containerPort: 8080 }
            - { name: health, containerPort: 3501 }
            - { name: metrics, containerPort: 9090 }
            - { name: peer, containerPort: 50002 }
            - { name: gossip, containerPort: 50002, protocol: UDP }
          # The node answers when it has joined the storage nodes.
          startupProbe:
            httpGet: { path: /v1.0/healthz/outbound, port: health }
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /v1.0/healthz/outbound, port: health }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Stays ready while the cluster has no majority: routes to apps and servers still work then.
          readinessProbe:
            httpGet: { path: /v1.0/healthz, port: health }
            periodSeconds: 5
            timeoutSeconds: 3
          securityContext: {{- include "callboard.containerSecurity" (list . $ingress) | nindent 12 }}
          resources: {{- toYaml $ingress.resources | nindent 12 }}
          volumeMounts:
            - { name: node, mountPath: /var/lib/callboard }
            - { name: tmp, mountPath: /tmp }
            - { name: enrolment, mountPath: /var/run/secrets/callboard, readOnly: true }
            {{- with $ingress.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - { name: node, emptyDir: {} }
        - { name: tmp, emptyDir: {} }
        - name: enrolment
          projected:
            sources:
              - serviceAccountToken: { path: token, audience: {{ include "callboard.audience" . }}, expirationSeconds: 3600 }
        {{- with $ingress.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-ingress
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "callboard.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $selector | nindent 6 }}
---
# Leads only to the published routes and proxies, never to an API of a node.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "callboard.labels" . | nindent 4 }}
  annotations: {{- toYaml $ingress.serviceAnnotations | nindent 4 }}
spec:
  type: {{ $ingress.serviceType }}
  selector: {{- $selector | nindent 4 }}
  ports:
    - { name: http, port: 80, targetPort: ingress }
{{- if $ingress.host }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "callboard.labels" . | nindent 4 }}
  annotations: {{- toYaml $ingress.annotations | nindent 4 }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with $ingress.tlsSecret }}
  tls:
    - { hosts: [{{ quote $ingress.host }}], secretName: {{ quote . }} }
  {{- end }}
  rules:
    - host: {{ quote $ingress.host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend: { service: { name: {{ $name }}, port: { name: http } } }
{{- end }}
{{- end }}
