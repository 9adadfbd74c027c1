{{- with .Values.region }}{{- if .enabled }}
{{- $name := printf "%s-region" $.Release.Name }}
{{- $defaults := dict }}
{{- if .host }}
{{- $_ := set $defaults "gateway" (dict "listen" "0.0.0.0:7174" "advertise" (printf "%s:7174" .host)) }}
{{- end }}
{{- if $.Values.pilots.enabled }}
{{- $_ := set $defaults "providers" (dict "kubernetes" (include "intertie.pilotProvider" $ | fromJson)) }}
{{- end }}
{{- if not .lending }}{{ fail "region.lending is required: for example {share: 1} lends everything" }}{{ end }}
{{- if not .tariff }}{{ fail "region.tariff is required: give a tariff, or the word free" }}{{ end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
data:
  lending.yaml: {{ toYaml .lending | quote }}
  tariff.yaml: {{ toYaml .tariff | quote }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "intertie.labels" (list $ "region") | nindent 4 }}
spec:
  {{- toYaml .service | nindent 2 }}
  selector: {{- include "intertie.labels" (list $ "region") | nindent 4 }}
  ports:
    - {name: api, port: 7171}
    - {name: join, port: 7172}
    {{- if and .host .beacon }}
    - {name: beacon, port: 7173, protocol: UDP}
    {{- end }}
    - {name: gateway, port: 7174}
    - {name: data, port: 7177}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
spec:
  serviceName: {{ $name }}
  replicas: 1
  # With the default policy, an upgrade does not replace a pod that fails to start.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "intertie.labels" (list $ "region") | nindent 6 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ .storage.size }}}}
        {{- with .storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
  template:
    {{- include "intertie.pod" (list $ . "region") | nindent 4 }}
      {{- include "intertie.unprivilegedPod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: {{ $.Values.pilots.enabled }}
      volumes:
        - {name: terms, configMap: {name: {{ $name }}}}
        - name: token
          secret:
            secretName: {{ required "region.tokenSecret is required" .tokenSecret | quote }}
            optional: true
      initContainers:
        - name: join
          image: {{ include "intertie.image" $ }}
          {{- include "intertie.unprivilegedContainer" . | nindent 10 }}
          terminationMessagePolicy: FallbackToLogsOnError
          command:
            - sh
            - -ec
            - |
              if [ ! -e /data/joined ]; then
                intertie join - --dir /data/region --lend /terms/lending.yaml "$@" </secret/token
                touch /data/joined
              fi
              # Some storage drivers make all files group-readable, and Intertie refuses such keys.
              chmod -R go-rwx /data/region
            - sh
            - --endpoint={{ required "region.endpoint is required" .endpoint }}
            - --jurisdiction={{ required "region.jurisdiction is required" .jurisdiction }}
            - {{ eq (toString .tariff) "free" | ternary "--free" "--tariff=/terms/tariff.yaml" }}
            - --host={{ include "intertie.regionHost" $ }}
            {{- with .host }}
            - --host={{ . }}
            {{- end }}
            - {{ empty .host | ternary "--no-gateway" (printf "--gateway-advertise=%s:7174" .host) }}
            - {{ or (empty .host) (not .beacon) | ternary "--no-beacon" "--beacon" }}
          env:
            - {name: INTERTIE_CONFIG, value: /data/region/context.toml}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: terms, mountPath: /terms}
            - {name: token, mountPath: /secret}
      containers:
        - name: region
          image: {{ include "intertie.image" $ }}
          command: [catatonit, --, python, -m, regional, --config, /data/region/config.toml]
          {{- include "intertie.unprivilegedContainer" . | nindent 10 }}
          {{- include "intertie.server" . | nindent 10 }}
          env:
            # The operator's context, for `kubectl exec POD -- intertie ...`.
            - {name: INTERTIE_CONFIG, value: /data/region/context.toml}
            {{- include "intertie.settings" (list "REGIONAL" $defaults .) | indent 12 }}
          ports:
            - {name: metrics, containerPort: 9464}
          volumeMounts:
            - {name: data, mountPath: /data}
{{- end }}{{- end }}
