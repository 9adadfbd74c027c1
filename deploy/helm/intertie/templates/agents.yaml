{{- with .Values.agents }}{{- if .enabled }}
{{- $shared := include "intertie.taskPod" $ | fromYaml }}
{{- $endpoint := .endpoint }}
{{- if $.Values.region.enabled }}
{{- $endpoint = default (printf "%s:7172" (include "intertie.regionHost" $)) .endpoint }}
{{- end }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $.Release.Name }}-agent
spec:
  # A new pod preempts the tasks of the old one, so the operator chooses when to replace each pod.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {{- include "intertie.labels" (list $ "agent") | nindent 6 }}
  template:
    {{- include "intertie.pod" (list $ . "agent") | nindent 4 }}
      {{- toYaml $shared.pod | nindent 6 }}
      # The longest drain. The agent exits as soon as its tasks have saved their work.
      terminationGracePeriodSeconds: 900
      securityContext: {runAsUser: 0, runAsGroup: 0}
      volumes:
        {{- toYaml $shared.volumes | nindent 8 }}
        - name: data
          hostPath: {path: {{ quote .hostPath }}, type: DirectoryOrCreate}
        - name: token
          secret:
            secretName: {{ required "agents.tokenSecret is required" .tokenSecret | quote }}
            optional: true
      initContainers:
        - name: join
          image: {{ include "intertie.image" $ }}
          securityContext: {privileged: true}
          terminationMessagePolicy: FallbackToLogsOnError
          command:
            - sh
            - -ec
            - |
              [ -e /data/node/config.toml ] ||
                intertie join - --dir /data/node --node "${NODE_NAME%%.*}" --endpoint "$1" </secret/token
            - sh
            - {{ required "agents.endpoint is required without a region" $endpoint | quote }}
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: token, mountPath: /secret}
      containers:
        - name: agent
          image: {{ include "intertie.image" $ }}
          command: [catatonit, --, python, -m, edge_agent, --config, /data/node/config.toml]
          # The tasks end with the pod, so the agent must drain the node. SIGTERM alone does not.
          lifecycle:
            preStop:
              exec: {command: [sh, -c, kill -USR1 1]}
          # The agent creates a sandbox and a cgroup for each task.
          securityContext: {privileged: true}
          {{- include "intertie.server" . | nindent 10 }}
          env:
            # NVIDIA's runtime adds the driver's libraries only to a container that asks for GPUs.
            - {name: NVIDIA_VISIBLE_DEVICES, value: all}
            {{- toYaml $shared.env | nindent 12 }}
            {{- include "intertie.settings" (list "AGENT" dict .) | indent 12 }}
          ports:
            - {name: metrics, containerPort: 9464}
          volumeMounts:
            - {name: data, mountPath: /data}
            {{- toYaml $shared.volumeMounts | nindent 12 }}
{{- end }}{{- end }}
