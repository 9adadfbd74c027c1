{{- with .Values.federation }}{{- if and .enabled .console.enabled }}
{{- $name := printf "%s-console" $.Release.Name }}
{{- $labels := include "intertie.labels" (list $ "console") }}
{{- $host := first (splitList ":" (trimPrefix "https://" .console.url)) }}
{{- $port := regexFind ":[0-9]+$" .console.url | trimPrefix ":" | default "443" }}
{{- $config := include "intertie.consoleProxy" $ }}
# Only the leader opens the console's port, but standbys are ready too, because they forward gRPC
# calls. A Service would send browsers to them. HAProxy finds the open port and passes TLS through.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-replicas
spec:
  clusterIP: None
  selector: {{- include "intertie.labels" (list $ "federation") | nindent 4 }}
  ports:
    - {name: console, port: 8443}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
data:
  haproxy.cfg: |
    {{- $config | nindent 4 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
spec:
  replicas: {{ .console.proxyReplicas }}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
      annotations:
        checksum/config: {{ sha256sum $config }}
    spec:
      {{- include "intertie.unprivilegedPod" . | nindent 6 }}
      automountServiceAccountToken: false
      imagePullSecrets: {{ toJson $.Values.imagePullSecrets }}
      nodeSelector: {{ toJson .nodeSelector }}
      tolerations: {{ toJson .tolerations }}
      volumes:
        - {name: config, configMap: {name: {{ $name }}}}
      containers:
        - name: haproxy
          image: {{ include "intertie.image" $ }}
          command: [catatonit, --, haproxy, -f, /config/haproxy.cfg]
          {{- include "intertie.unprivilegedContainer" . | nindent 10 }}
          resources: {{ toJson .console.proxyResources }}
          readinessProbe:
            tcpSocket: {port: 8443}
          volumeMounts:
            - {name: config, mountPath: /config}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  {{- toYaml (merge (dict) .console.service (dict "type" (ternary "ClusterIP" "LoadBalancer" .console.ingress.enabled))) | nindent 2 }}
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: https, port: {{ $port }}, targetPort: 8443, appProtocol: https}
{{- if .console.ingress.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name }}
  annotations: {{ toJson .console.ingress.annotations }}
spec:
  {{- with .console.ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  tls:
    - hosts: [{{ quote $host }}]
      secretName: {{ quote .console.tlsSecret }}
  rules:
    - host: {{ quote $host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: {{ $name }}, port: {name: https}}
{{- end }}
{{- end }}{{- end }}
