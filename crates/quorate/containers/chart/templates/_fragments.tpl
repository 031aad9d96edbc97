{{- /* `helm upgrade --reuse-values` ignores the defaults of new values, so the templates must render without them. */}}

{{- define "quorate.labels" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "quorate.nodeLabels" -}}
{{ include "quorate.labels" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* The metadata of a pod. Takes the root context and the pod's component. */}}
{{- define "quorate.podMetadata" -}}
{{- $root := first . -}}
{{- $own := include "quorate.labels" $root | fromYaml -}}
labels: {{ merge (set $own "app.kubernetes.io/component" (last .)) ($root.Values.podLabels | default dict) | toJson }}
{{- with $root.Values.podAnnotations }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* The comma-separated host names of the nodes. Pod 0 is node 1. */}}
{{- define "quorate.hosts" -}}
{{- range $index := until (int .Values.nodes) -}}
{{ if $index }},{{ end }}{{ $.Release.Name }}-{{ $index }}.{{ $.Release.Name }}-nodes.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
{{- end -}}
{{- end }}

{{- define "quorate.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (print .Release.Name "-tls") }}
{{- end }}

{{- define "quorate.authSecret" -}}
{{ .Values.auth.existingSecret | default (print .Release.Name "-auth") }}
{{- end }}

{{- define "quorate.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .Values.serviceAccountName }}
serviceAccountName: {{ quote . }}
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- end }}

{{- define "quorate.container" -}}
image: {{ required "set image to the Quorate image that you have built and pushed" .Values.image | quote }}
{{ include "quorate.hardening" . }}
{{- end }}

{{- define "quorate.hardening" -}}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: { drop: [ALL] }
{{- end }}

{{- define "quorate.claim" -}}
accessModes: [ReadWriteOnce]
resources:
  requests: { storage: {{ .size | quote }} }
{{- with .className }}
storageClassName: {{ . | quote }}
{{- end }}
{{- end }}
