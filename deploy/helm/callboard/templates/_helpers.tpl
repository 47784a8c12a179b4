{{/* The beginning of all names. A StatefulSet's name may have 52 characters. */}}
{{- define "callboard.name" -}}
{{- ternary .Release.Name (printf "%s-callboard" .Release.Name) (contains "callboard" .Release.Name) | trunc 50 | trimSuffix "-" -}}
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
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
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
{{ .Values.injector.namespaces | default (list .Release.Namespace) | uniq | toJson }}
{{- end }}

{{/* The variables of the storage nodes and of the gateways of the ingress. */}}
{{- define "callboard.nodeVariables" -}}
- name: POD_NAME
  valueFrom: { fieldRef: { fieldPath: metadata.name } }
- name: NAMESPACE
  value: {{ .Values.storage.namespace | default .Release.Namespace | quote }}
- name: CALLBOARD_JOIN_TOKEN
  valueFrom: { secretKeyRef: { name: {{ include "callboard.secret" . | quote }}, key: join-token } }
- name: DAPR_API_TOKEN
  valueFrom: { secretKeyRef: { name: {{ include "callboard.secret" . | quote }}, key: api-token } }
{{- end }}

{{/* The label selector for the same pods. */}}
{{- define "callboard.nodePods" -}}
matchLabels:
  app.kubernetes.io/name: callboard
  app.kubernetes.io/instance: {{ .Release.Name | quote }}
matchExpressions:
  - { key: app.kubernetes.io/component, operator: In, values: [storage, ingress] }
{{- end }}

{{- define "callboard.containerSecurity" -}}
runAsNonRoot: true
runAsUser: 65532
runAsGroup: 65532
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: { drop: [ALL] }
seccompProfile: { type: RuntimeDefault }
{{- end }}

{{/*
A token as `callboard token --generate` makes it: 32 random bytes and the first 4 bytes of their SHA-256, in base64url.
Helm cannot decode hexadecimal text, but it decodes the %-escapes in the path of a URL.
*/}}
{{- define "callboard.newJoinToken" -}}
{{- $secret := randBytes 32 | b64dec -}}
{{- $sum := (regexReplaceAll ".." (sha256sum $secret | trunc 8) "%${0}" | printf "/x%s" | urlParse).path | trimPrefix "/x" -}}
callboard-join-{{ print $secret $sum | b64enc | replace "+" "-" | replace "/" "_" }}
{{- end }}
