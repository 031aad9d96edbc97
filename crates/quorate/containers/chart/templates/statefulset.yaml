{{- if not (has (int .Values.nodes) (list 3 5)) }}{{ fail "nodes must be 3 or 5" }}{{ end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- $installed := index .metadata.annotations "quorate/nodes" }}
{{- if ne (int $installed) (int $.Values.nodes) }}{{ fail (print "nodes cannot be changed after the installation: set it to " $installed) }}{{ end }}
{{- $size := index .metadata.annotations "quorate/storage-size" }}
{{- if and $size (ne $size (toString $.Values.storage.size)) }}
{{- fail (print "Kubernetes cannot change storage.size in a StatefulSet: resize the claims, run `kubectl delete statefulset " $.Release.Name " --cascade=orphan`, and upgrade again") }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    quorate/nodes: {{ .Values.nodes | quote }}
    quorate/storage-size: {{ .Values.storage.size | quote }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ .Values.nodes }}
  # No pod becomes ready alone. Rollouts still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "quorate.nodeLabels" . | nindent 6 }}
  template:
    metadata: {{- include "quorate.podMetadata" (list . "node") | nindent 6 }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds | default 2100 }}
      {{- $term := dict "topologyKey" .Values.topologyKey "labelSelector" (dict "matchLabels" (include "quorate.nodeLabels" . | fromYaml)) }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
          {{- else if eq .Values.antiAffinity "preferred" }}
          preferredDuringSchedulingIgnoredDuringExecution: [{ weight: 100, podAffinityTerm: {{ toJson $term }} }]
          {{- else }}{{ fail "antiAffinity must be required or preferred" }}
          {{- end }}
      containers:
        - name: quorate
          {{- include "quorate.container" . | nindent 10 }}
          resources: {{ toJson .Values.resources }}
          # A StatefulSet cannot stop a single pod. A paused container keeps the config file that its node has generated in /tmp.
          command:
            - bash
            - -c
            - |
              [ "$QUORATE_PAUSED" = true ] || exec quorate node --container --config /etc/quorate/node.toml
              trap 'exit 0' TERM
              echo "the annotation quorate/paused keeps this node stopped; delete the pod to start it"
              sleep infinity & wait
          env:
            # Kubernetes reads the annotation at each start of the container.
            - name: QUORATE_PAUSED
              valueFrom:
                fieldRef: { fieldPath: "metadata.annotations['quorate/paused']" }
            - { name: QUORATE_NODES, value: {{ include "quorate.hosts" . | quote }} }
            - { name: QUORATE_EXTRA_CONFIG, value: {{ .Values.extraConfig | replace "$" "$$" | quote }} }
            - { name: MYSQL_DATABASE, value: {{ .Values.auth.database | replace "$" "$$" | quote }} }
            - { name: MYSQL_USER, value: {{ .Values.auth.user | replace "$" "$$" | quote }} }
            - name: MYSQL_PASSWORD
              valueFrom:
                secretKeyRef: { name: {{ include "quorate.authSecret" . }}, key: password }
            - name: MYSQL_ROOT_PASSWORD
              valueFrom:
                secretKeyRef: { name: {{ include "quorate.authSecret" . }}, key: root-password, optional: true }
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - { name: read-write, containerPort: 7010 }
            - { name: read-only, containerPort: 7011 }
            - { name: metrics, containerPort: 7014 }
            - { name: health, containerPort: 7017 }
          # The port opens after the node has opened its log and, at the first start, initialized MySQL.
          startupProbe:
            httpGet: { port: health, path: /live }
            periodSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: { port: health, path: /live }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { port: health, path: /ready }
            periodSeconds: 1
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            - { name: tmp, mountPath: /tmp }
            - { name: secrets, mountPath: /etc/quorate/secrets, readOnly: true }
            {{- if .Values.initScripts }}
            - { name: init-scripts, mountPath: /docker-entrypoint-initdb.d, readOnly: true }
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        - name: secrets
          secret: { secretName: {{ include "quorate.tlsSecret" . }}, defaultMode: 0440 }
        {{- if .Values.initScripts }}
        - { name: init-scripts, configMap: { name: {{ .Release.Name }}-init-scripts } }
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: {{- include "quorate.claim" .Values.storage | nindent 8 }}
