{{- $account := include "callboard.name" . }}
{{- $id := include "callboard.id" . }}

{{- /* A pod cannot see the labels of its machine, so each storage node asks the API server for its zone. */}}
{{- if .Values.zones.enabled }}
{{- $rule := dict "apiGroups" (list "") "resources" (list "nodes") "verbs" (list "get") }}
{{ include "callboard.grant" (dict "root" . "account" $account "name" $id "namespace" "" "rule" $rule) }}
{{- end }}

{{- /* The storage nodes tell a sidecar the result of an exec probe, so apps need no rights. */}}
{{- if .Values.storage.readPodStatus }}
{{- $rule := dict "apiGroups" (list "") "resources" (list "pods") "verbs" (list "get") }}
{{- range include "callboard.namespaces" . | fromJsonArray }}
{{ include "callboard.grant" (dict "root" $ "account" $account "name" $id "namespace" . "rule" $rule) }}
{{- end }}
{{- end }}
