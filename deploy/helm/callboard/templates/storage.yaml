{{- $name := include "callboard.name" . }}
{{- $selector := include "callboard.selector" (list . "storage") }}
{{- $storage := .Values.storage }}
{{- $backup := .Values.backup }}
{{- if and (not $backup.url) (or $backup.keySecret $backup.credentialsSecret) }}
{{- fail "backup.url is missing: without it the cluster makes no backup" }}
{{- end }}
{{- $api := .Values.clusterApi }}
{{- if and $api.from (not (and $api.tlsSecret .Values.networkPolicy.enabled)) }}
{{- fail "clusterApi.from needs clusterApi.tlsSecret and networkPolicy.enabled" }}
{{- end }}
{{- range concat $storage.extraArgs .Values.ingress.extraArgs .Values.sidecar.extraArgs }}
{{- if regexMatch "^--(enable-mtls|mtls-permissive|join-token|tls-cert|tls-key|tls-ca)(=|$)" (toString .) }}
{{- fail (printf "extraArgs cannot have %s: pods enrol, and that needs mTLS with the cluster's own keys" (toString . | splitList "=" | first)) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "callboard.labels" . | nindent 4 }}
  annotations: {{- toYaml $storage.serviceAccountAnnotations | nindent 4 }}
automountServiceAccountToken: true
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "callboard.labels" . | nindent 4 }}
spec:
  # The nodes must find each other before they are ready.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- $selector | nindent 4 }}
  ports:
    - { name: peer, port: 50002, protocol: TCP }
    - { name: gossip, port: 50002, protocol: UDP }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "callboard.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ $storage.nodes }}
  # The first node is ready only when the others run, too. An update still replaces one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (fromYaml $selector) $storage.podLabels | toYaml | nindent 8 }}
      annotations:
        {{- merge (dict) $storage.podAnnotations (dict "prometheus.io/scrape" "true" "prometheus.io/port" "9090") | toYaml | nindent 8 }}
    spec:
      serviceAccountName: {{ $name }}
      enableServiceLinks: false
      {{- include "callboard.pullSecrets" . | nindent 6 }}
      # Longer than the two times in the arguments, and the node's last writes.
      terminationGracePeriodSeconds: 60
      {{- include "callboard.podSettings" (list . $storage) | nindent 6 }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- $selector | nindent 14 }}
        {{- if .Values.zones.enabled }}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{- $selector | nindent 14 }}
        {{- end }}
      containers:
        - name: callboard
          image: {{ include "callboard.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - run
            - --role=storage
            - --node-name=$(POD_NAME)
            - --data-dir=/var/lib/callboard
            {{- /* A single node with --join would wait for a cluster that never comes. */}}
            {{- if gt (int $storage.nodes) 1 }}
            - --join={{ include "callboard.nodes" . }}:50002
            # More than half of the nodes, so that they cannot form two clusters.
            - --bootstrap-expect={{ min $storage.nodes (max 3 (add1 (div $storage.nodes 2))) }}
            {{- end }}
            - --partitions={{ $storage.partitions }}
            - --replicas={{ $storage.copies }}
            # The address of a pod changes with each restart, but its name does not.
            - --advertise=$(POD_NAME).{{ include "callboard.nodes" . }}
            - --enable-mtls
            - --enrol-pods
            - --enrol-audience={{ include "callboard.audience" . }}
            - --enrol-namespaces={{ include "callboard.namespaces" . | fromJsonArray | join "," }}
            - --enrol-ingress-account={{ .Release.Namespace }}/{{ $name }}-ingress
            - --name-owners
            {{- if $api.tlsSecret }}
            - --api-tls-cert=/etc/callboard/api-tls/tls.crt
            - --api-tls-key=/etc/callboard/api-tls/tls.key
            {{- end }}
            {{- if $api.from }}
            - --dapr-listen-addresses=0.0.0.0,[::]
            {{- else }}
            # The Dapr API, the cluster API and the console stay on loopback.
            {{- end }}
            - --dapr-public-port=3501
            - --metrics-listen-address=0.0.0.0,[::]
            # Services learn of a stop a little late. The node serves until they have.
            - --dapr-block-shutdown-duration=5s
            - --dapr-graceful-shutdown-seconds=30
            {{- if .Values.zones.enabled }}
            - --zone-of-kubernetes-node=$(NODE_NAME)
            {{- end }}
            {{- if $backup.url }}
            - {{ printf "--backup-to=%s" $backup.url | quote }}
            - --backup-every={{ $backup.every }}
            - --backup-keep={{ $backup.keep }}
            {{- if $backup.keySecret }}
            - --backup-key-file=/etc/callboard/backup/key
            {{- else if $backup.withoutSecrets }}
            - --backup-without-secrets
            {{- else }}
            {{- fail "set backup.keySecret. Or set backup.withoutSecrets, to leave accounts, tokens, products and apps out of backups" }}
            {{- end }}
            {{- end }}
            {{- range $storage.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            {{- include "callboard.nodeVariables" . | nindent 12 }}
            - name: CALLBOARD_JOIN_TOKEN
              {{ include "callboard.fromSecret" (list . "join-token") }}
            - name: DAPR_API_TOKEN
              {{ include "callboard.fromSecret" (list . "api-token") }}
            - name: NODE_NAME
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
            {{- with $storage.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with $backup.credentialsSecret }}
          envFrom:
            - secretRef: { name: {{ quote . }} }
          {{- end }}
          ports:
            - { name: health, containerPort: 3501 }
            - { name: metrics, containerPort: 9090 }
            - { name: peer, containerPort: 50002 }
            - { name: gossip, containerPort: 50002, protocol: UDP }
          # The node answers when it belongs to a cluster, and that may wait for other nodes.
          startupProbe:
            httpGet: { path: /v1.0/healthz/outbound, port: health }
            periodSeconds: 2
            failureThreshold: 300
          # Asks about this node alone: restarts do not help a cluster that has lost its majority.
          livenessProbe:
            httpGet: { path: /v1.0/healthz/outbound, port: health }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # The node has caught up, and the next one may stop. A rolling update waits for that. The node tries for two seconds.
          readinessProbe:
            httpGet: { path: /cluster/v1/ready, port: health }
            periodSeconds: 5
            timeoutSeconds: 3
          securityContext: {{- include "callboard.containerSecurity" (list . $storage) | nindent 12 }}
          resources: {{- toYaml $storage.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/callboard }
            - { name: tmp, mountPath: /tmp }
            {{- if $backup.keySecret }}
            - { name: backup-key, mountPath: /etc/callboard/backup, readOnly: true }
            {{- end }}
            {{- if $api.tlsSecret }}
            - { name: api-tls, mountPath: /etc/callboard/api-tls, readOnly: true }
            {{- end }}
            {{- with $storage.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        {{- with $backup.keySecret }}
        - { name: backup-key, secret: { secretName: {{ quote . }}, defaultMode: 288 } }
        {{- end }}
        {{- with $api.tlsSecret }}
        - { name: api-tls, secret: { secretName: {{ quote . }}, defaultMode: 288 } }
        {{- end }}
        {{- with $storage.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $storage.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: { requests: { storage: {{ quote $storage.size }} } }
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
