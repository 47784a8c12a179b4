{{/* The beginning of all names. A StatefulSet's name may have 52 characters. */}}
{{- define "callboard.name" -}}
{{- $chart := .Values.nameOverride | default "callboard" -}}
{{- $name := ternary .Release.Name (printf "%s-%s" .Release.Name $chart) (contains $chart .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 50 | trimSuffix "-" -}}
{{- end }}

{{/* Tells this release from all others in the Kubernetes cluster. It is short enough for the value of a label. */}}
{{- define "callboard.id" -}}
{{- $id := printf "%s.%s" (include "callboard.name" .) .Release.Namespace -}}
{{- ternary $id (printf "%s-%s" (trunc 54 $id) (sha256sum $id | trunc 8)) (le (len $id) 63) -}}
{{- end }}

{{- define "callboard.labels" -}}
app.kubernetes.io/name: callboard
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The labels that select the pods of one part. Takes a list: the context, and the name of the part. */}}
{{- define "callboard.selector" -}}
app.kubernetes.io/name: callboard
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "callboard.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}{{ with .Values.image.digest }}@{{ . }}{{ end }}
{{- end }}

{{- define "callboard.pullSecrets" -}}
imagePullSecrets: [{{ range .Values.image.pullSecrets }}{ name: {{ quote . }} }, {{ end }}]
{{- end }}

{{- define "callboard.secret" -}}
{{ .Values.existingSecret | default (include "callboard.name" .) }}
{{- end }}

{{/* The name that stands for all storage nodes. Pods of every namespace can resolve it. */}}
{{- define "callboard.nodes" -}}
{{ include "callboard.name" . }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The namespaces with apps, as a JSON list. */}}
{{- define "callboard.namespaces" -}}
{{- if and .Values.injector.enabled (not .Values.injector.namespaces) -}}
{{- fail "set injector.namespaces to the namespaces of your apps, as in --set 'injector.namespaces={default}'. Leave out that of the release: pods there can get the join token" -}}
{{- end -}}
{{ .Values.injector.namespaces | default (list .Release.Namespace) | uniq | toJson }}
{{- end }}

{{/* The audience of the tokens with which pods enrol. No other release accepts such a token. */}}
{{- define "callboard.audience" -}}
callboard/{{ include "callboard.id" . }}
{{- end }}

{{/* The source of a variable in the release's Secret. Takes a list: the context, and the key. */}}
{{- define "callboard.fromSecret" -}}
valueFrom: { secretKeyRef: { name: {{ include "callboard.secret" (first .) | quote }}, key: {{ last . }} } }
{{- end }}

{{/* The variables of the storage nodes and of the gateways of the ingress. */}}
{{- define "callboard.nodeVariables" -}}
- name: POD_NAME
  valueFrom: { fieldRef: { fieldPath: metadata.name } }
- name: NAMESPACE
  value: {{ .Values.storage.namespace | default .Release.Namespace | quote }}
{{- end }}

{{/* The label selector for the same pods. */}}
{{- define "callboard.nodePods" -}}
matchLabels:
  app.kubernetes.io/name: callboard
  app.kubernetes.io/instance: {{ .Release.Name | quote }}
matchExpressions:
  - { key: app.kubernetes.io/component, operator: In, values: [storage, ingress] }
{{- end }}

{{/* Takes a list of maps. A key of a later one replaces that of an earlier one, and null removes it. */}}
{{- define "callboard.overlay" -}}
{{- $result := dict }}
{{- range $map := . }}
{{- range $key, $value := $map }}
{{- $result = set $result $key $value }}
{{- if kindIs "invalid" $value }}{{ $result = unset $result $key }}{{ end }}
{{- end }}
{{- end }}
{{- toYaml $result }}
{{- end }}

{{/* Takes a list: the context, and the values of a part. */}}
{{- define "callboard.containerSecurity" -}}
{{ include "callboard.overlay" (list (first .).Values.securityContext (last .).securityContext) }}
{{- end }}

{{/* The security context and the scheduling of a pod. Takes the same list. */}}
{{- define "callboard.podSettings" -}}
{{- $all := (first .).Values }}
{{- $part := last . }}
{{- $affinity := include "callboard.overlay" (list $all.affinity $part.affinity) | fromYaml }}
{{- if $part.onePerMachine }}
{{- $labels := include "callboard.selector" (list (first .) "storage") | fromYaml }}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $labels) }}
{{- $anti := $affinity.podAntiAffinity | default dict }}
{{- $required := "requiredDuringSchedulingIgnoredDuringExecution" }}
{{- $affinity = set $affinity "podAntiAffinity" (set $anti $required (append (get $anti $required | default list) $term)) }}
{{- end -}}
securityContext: {{- include "callboard.overlay" (list $all.podSecurityContext $part.podSecurityContext) | nindent 2 }}
priorityClassName: {{ $part.priorityClassName | default $all.priorityClassName | quote }}
nodeSelector: {{- include "callboard.overlay" (list $all.nodeSelector $part.nodeSelector) | nindent 2 }}
tolerations: {{- $part.tolerations | default $all.tolerations | toYaml | nindent 2 }}
affinity: {{- toYaml $affinity | nindent 2 }}
{{- end }}

{{/*
A role with one rule, and its binding. Takes a map: root (the context), name, rule, account (a service account of the
release), and namespace (empty for the whole cluster).
*/}}
{{- define "callboard.grant" -}}
{{- $kind := ternary "ClusterRole" "Role" (empty .namespace) }}
{{- $metadata := dict "name" .name "labels" (include "callboard.labels" .root | fromYaml) }}
{{- with .namespace }}{{ $metadata = set $metadata "namespace" (toString .) }}{{ end -}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata: {{- toYaml $metadata | nindent 2 }}
rules: {{- list .rule | toYaml | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata: {{- toYaml $metadata | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ .name }} }
subjects:
  - { kind: ServiceAccount, name: {{ .account }}, namespace: {{ quote .root.Release.Namespace }} }
{{- end }}
