{{- /* The chart renders no Secret. The provisioner generates them in the cluster, so no sync changes or prunes them. */}}
{{- $tokens := ternary (include "callboard.name" .) "" (empty .Values.existingSecret) }}
{{- $certifies := and .Values.injector.enabled (empty .Values.injector.issuerRef) }}
{{- if or $tokens $certifies }}
{{- $name := printf "%s-provisioner" (include "callboard.name" .) }}
{{- $injector := ternary (printf "%s-injector" (include "callboard.name" .)) "" $certifies }}
{{- $id := include "callboard.id" . }}
{{- $selector := include "callboard.selector" (list . "provisioner") }}
{{- $provisioner := .Values.provisioner }}
{{- $others := list }}
{{- if $tokens }}
{{- $others = without (include "callboard.namespaces" . | fromJsonArray) .Release.Namespace }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "callboard.labels" . | nindent 4 }}
{{- range $namespace := prepend $others .Release.Namespace }}
{{- $secrets := list $tokens (ternary $injector "" (eq (toString $namespace) $.Release.Namespace)) | compact }}
{{- $rule := dict "apiGroups" (list "") "resources" (list "secrets") "resourceNames" $secrets "verbs" (list "get" "create" "patch") }}
{{ include "callboard.grant" (dict "root" $ "account" $name "name" (print $id "-provisioner") "namespace" $namespace "rule" $rule) }}
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "callboard.labels" . | nindent 4 }}
spec:
  replicas: 1
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (fromYaml $selector) $provisioner.podLabels | toYaml | nindent 8 }}
      annotations: {{- toYaml $provisioner.podAnnotations | nindent 8 }}
    spec:
      serviceAccountName: {{ $name }}
      enableServiceLinks: false
      {{- include "callboard.pullSecrets" . | nindent 6 }}
      {{- include "callboard.podSettings" (list . $provisioner) | nindent 6 }}
      containers:
        - name: provisioner
          image: {{ include "callboard.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - provisioner
            - --release={{ $id }}
            - --namespace={{ .Release.Namespace }}
            {{- range $others }}
            - --app-namespace={{ . }}
            {{- end }}
            {{- with $tokens }}
            - --tokens={{ . }}
            {{- end }}
            {{- with $injector }}
            - --injector={{ . }}
            {{- end }}
          securityContext: {{- include "callboard.containerSecurity" (list . $provisioner) | nindent 12 }}
          resources: {{- toYaml $provisioner.resources | nindent 12 }}
{{- if $certifies }}
{{- $rule := dict
  "apiGroups" (list "admissionregistration.k8s.io")
  "resources" (list "mutatingwebhookconfigurations")
  "resourceNames" (list $id)
  "verbs" (list "get" "patch") }}
{{ include "callboard.grant" (dict "root" . "account" $name "name" (print $id "-provisioner") "namespace" "" "rule" $rule) }}
{{- end }}
---
# A role cannot name a field. Without this policy, the provisioner could get the token of any service account, have the
# garbage collector delete its objects, or send any object of the cluster to any server.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $id }}-provisioner
  labels: {{- include "callboard.labels" . | nindent 4 }}
spec:
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [secrets]
        resourceNames: {{ list $tokens $injector | compact | toJson }}
        scope: Namespaced
      - apiGroups: [admissionregistration.k8s.io]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [mutatingwebhookconfigurations]
        resourceNames: [{{ $id }}]
        scope: Cluster
  matchConditions:
    - name: is-provisioner
      expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:{{ $name }}'
  validations:
    - message: the provisioner may write only Opaque and TLS Secrets
      expression: request.kind.kind != 'Secret' || dyn(object).type in ['Opaque', 'kubernetes.io/tls']
    - message: the provisioner may not change ownerReferences
      expression: >-
        request.operation == 'CREATE'
        ? !has(object.metadata.ownerReferences)
        : object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences
    - message: the provisioner may change only the caBundle
      expression: >-
        request.kind.kind == 'Secret' || size(dyn(object).webhooks) == 1
        {{- range list "rules" "namespaceSelector" "objectSelector" "matchConditions" "failurePolicy" "clientConfig.?service" }}
        && dyn(object).webhooks[0].?{{ . }} == dyn(oldObject).webhooks[0].?{{ . }}
        {{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $id }}-provisioner
  labels: {{- include "callboard.labels" . | nindent 4 }}
spec:
  policyName: {{ $id }}-provisioner
  validationActions: [Deny]
{{- end }}
