{{- $account := include "callboard.name" . }}
{{- $id := include "callboard.id" . }}

{{- /* A pod cannot see the labels of its machine, so each storage node asks the API server for its zone. */}}
{{- if .Values.zones.enabled }}
{{- $rule := dict "apiGroups" (list "") "resources" (list "nodes") "verbs" (list "get") }}
{{ include "callboard.grant" (dict "root" . "account" $account "name" $id "namespace" "" "rule" $rule) }}
{{- end }}

{{- /* The storage nodes verify the token of a pod that enrols. A TokenReview belongs to no namespace. */}}
{{- $review := dict "apiGroups" (list "authentication.k8s.io") "resources" (list "tokenreviews") "verbs" (list "create") }}
{{ include "callboard.grant" (dict "root" . "account" $account "name" (print $id "-enrolment") "namespace" "" "rule" $review) }}

{{- /* They read the pod that enrols, and tell a sidecar the result of an exec probe. So apps need no rights. */}}
{{- $read := dict "apiGroups" (list "") "resources" (list "pods") "verbs" (list "get") }}
{{- range append (include "callboard.namespaces" . | fromJsonArray | toStrings) .Release.Namespace | uniq }}
{{ include "callboard.grant" (dict "root" $ "account" $account "name" $id "namespace" . "rule" $read) }}
{{- end }}
