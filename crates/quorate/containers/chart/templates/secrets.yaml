{{- /* The volumes outlive the release, and are useless without these passwords. So the Secrets are kept and reused. */}}
{{- if not .Values.auth.existingSecret }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "quorate.authSecret" . }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations: { helm.sh/resource-policy: keep }
data:
{{- with lookup "v1" "Secret" .Release.Namespace (include "quorate.authSecret" .) }}
  {{- toYaml .data | nindent 2 }}
{{- else }}
  password: {{ randAlphaNum 32 | b64enc }}
{{- end }}
{{- end }}
{{- if not .Values.tls.existingSecret }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "quorate.tlsSecret" . }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations: { helm.sh/resource-policy: keep }
data:
{{- with lookup "v1" "Secret" .Release.Namespace (include "quorate.tlsSecret" .) }}
  {{- toYaml .data | nindent 2 }}
{{- else }}
  {{- $days := 3650 }}
  {{- $ca := genCA "Quorate cluster" $days }}
  {{- $hosts := append .Values.tls.extraHosts "localhost" }}
  {{- range list "read-write" "read-only" }}
    {{- $service := print $.Release.Name "-" . }}
    {{- $qualified := print $service "." $.Release.Namespace }}
    {{- $hosts = concat $hosts (list $service $qualified (print $qualified ".svc") (print $qualified ".svc." $.Values.clusterDomain)) }}
  {{- end }}
  {{- /* The name of node 0 marks an administrator's certificate. */}}
  {{- $names := dict "applications" $hosts "admin" (list "node-0.quorate") "monitoring" list }}
  {{- range $index, $host := include "quorate.hosts" . | splitList "," }}
    {{- $node := print "node-" (add1 $index) }}
    {{- $_ := set $names $node (list (print $node ".quorate") $host) }}
  {{- end }}
  ca.pem: {{ $ca.Cert | b64enc }}
  {{- range $file, $dnsNames := $names }}
  {{- $certificate := genSignedCert $file nil $dnsNames $days $ca }}
  {{ $file }}.pem: {{ $certificate.Cert | b64enc }}
  {{ $file }}-key.pem: {{ $certificate.Key | b64enc }}
  {{- end }}
  {{- $passwords := dict }}
  {{- range list "control" "capture" "feed" "clone" }}{{ $_ := set $passwords . (randAlphaNum 32) }}{{ end }}
  secrets.toml: {{ toToml $passwords | b64enc }}
{{- end }}
{{- end }}
