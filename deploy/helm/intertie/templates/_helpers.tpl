{{/* The selector of a part. Takes (list $ PART). */}}
{{- define "intertie.labels" -}}
app.kubernetes.io/name: intertie
app.kubernetes.io/instance: {{ (first .).Release.Name }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "intertie.image" -}}
{{ required "image is required: build the Containerfile and push it to your registry" .Values.image }}
{{- end }}

{{- define "intertie.regionHost" -}}
{{ .Release.Name }}-region.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The metadata of a pod, and the fields of its spec that all parts have. Takes (list $ VALUES PART). */}}
{{- define "intertie.pod" -}}
{{- $values := index . 1 -}}
metadata:
  labels: {{- include "intertie.labels" (list (first .) (last .)) | nindent 4 }}
  annotations:
    prometheus.io/scrape: "true"
    prometheus.io/port: "9464"
spec:
  # Kubernetes would set variables such as INTERTIE_FEDERATION_PORT, which are unknown settings.
  enableServiceLinks: false
  imagePullSecrets: {{ toJson (first .).Values.imagePullSecrets }}
  nodeSelector: {{ toJson $values.nodeSelector }}
  tolerations: {{ toJson $values.tolerations }}
{{- end }}

{{/* What every pod that runs tasks needs: permanent agents, and both kinds of pilots. Takes $. */}}
{{- define "intertie.taskPod" -}}
pod:
  automountServiceAccountToken: false
  {{- with .Values.runtimeClassName }}
  runtimeClassName: {{ quote . }}
  {{- end }}
# The default of 64 MiB is too small for data loaders and NCCL. This one can hold the pod's memory.
volumes:
  - {name: intertie-shm, emptyDir: {medium: Memory}}
volumeMounts:
  - {name: intertie-shm, mountPath: /dev/shm}
env:
  - {name: NVIDIA_DRIVER_CAPABILITIES, value: "compute,utility,video"}
{{- end }}

{{/* The provider of pilots, as JSON: intertie.taskPod with the operator's settings. Takes $. */}}
{{- define "intertie.pilotProvider" -}}
{{- $shared := include "intertie.taskPod" . | fromYaml }}
{{- $provider := dict "kind" "kubernetes" "image" (include "intertie.image" .)
  "namespace" (default .Release.Namespace .Values.pilots.namespace)
  "priority_class" (printf "%s-%s-pilots" .Release.Namespace .Release.Name)
  "pod" (set $shared.pod "imagePullSecrets" .Values.imagePullSecrets) "container" dict }}
{{- $provider = mergeOverwrite $provider (deepCopy .Values.pilots.config) }}
{{- $container := $provider.container }}
{{- $_ := set $container "env" (concat $shared.env (default list $container.env)) }}
{{- $mounts := default list $container.volumeMounts }}
{{- $hasShm := false }}
{{- range $mounts }}{{ $hasShm = or $hasShm (eq .mountPath "/dev/shm") }}{{ end }}
{{- if not $hasShm }}
{{- $_ := set $container "volumeMounts" (concat $shared.volumeMounts $mounts) }}
{{- $_ := set $provider.pod "volumes" (concat $shared.volumes (default list $provider.pod.volumes)) }}
{{- end }}
{{- toJson $provider }}
{{- end }}

{{- define "intertie.unprivilegedPod" -}}
securityContext:
  runAsNonRoot: true
  fsGroup: 7443
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "intertie.unprivilegedContainer" -}}
securityContext:
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The settings of a service as environment variables. Takes (list PREFIX DEFAULTS VALUES). */}}
{{- define "intertie.settings" -}}
{{- $prefix := first . }}
{{- $metrics := dict "metrics_host" "0.0.0.0" "metrics_port" 9464 }}
{{- range $key, $value := mergeOverwrite $metrics (index . 1) (last .).config }}
- name: INTERTIE_{{ $prefix }}_{{ upper $key }}
  value: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
{{- end }}
{{- end }}

{{/* The fields that the main containers of all parts have. Takes VALUES. */}}
{{- define "intertie.server" -}}
resources: {{ toJson .resources }}
terminationMessagePolicy: FallbackToLogsOnError
readinessProbe:
  httpGet: {path: /healthz, port: 9464}
  periodSeconds: 2
  timeoutSeconds: 5
{{- with .envSecret }}
envFrom: [{secretRef: {name: {{ quote . }}}}]
{{- end }}
{{- end }}

{{/* The configuration of the proxy in front of the console. Takes $. */}}
{{- define "intertie.consoleProxy" -}}
global
  maxconn 2000
resolvers cluster
  parse-resolv-conf
  accepted_payload_size 8192
listen console
  bind :8443
  timeout connect 2s
  timeout client 5m
  timeout server 5m
  option redispatch
  default-server check inter 1s rise 1 fall 2 on-marked-down shutdown-sessions resolvers cluster init-addr none
  server-template replica {{ .Values.federation.replicas }} {{ .Release.Name }}-console-replicas.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:8443
{{- end }}
