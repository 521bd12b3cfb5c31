# {{.N}} peers of a ringrun group, one a pod. Apply it with kubectl apply -f FILE.
# It holds the secret of the run: keep it where others cannot read it.
#
# Pods find each other by the names that the service gives them. The first founds
# the group; one that is started anew, the first as well, joins it again. A pod that is
# to go, as when its node is drained, leaves between two steps; another takes its place.
# The job is complete when all pods have ended well.
apiVersion: v1
kind: Secret
metadata:
  name: {{.Name}}-secret
{{- with .Namespace}}
  namespace: {{q .}}
{{- end}}
  labels: {app.kubernetes.io/name: {{q .Name}}, app.kubernetes.io/managed-by: ringrun}
type: Opaque
stringData: # a later manifest leaves the run's own key in place, for the pods of a job that still runs
  secret: {{q .Secret}}
  run-{{.Run}}: {{q .Secret}}
---
apiVersion: v1
kind: Service
metadata:
  name: {{q .Name}}
{{- with .Namespace}}
  namespace: {{q .}}
{{- end}}
  labels: {app.kubernetes.io/name: {{q .Name}}, app.kubernetes.io/managed-by: ringrun}
spec:
  clusterIP: None # names for the pods, nothing in between
  publishNotReadyAddresses: true # they meet before they are ready
  selector: {app.kubernetes.io/name: {{q .Name}}, app.kubernetes.io/managed-by: ringrun}
  ports:
  - {name: gossip-tcp, port: {{.Port}}, protocol: TCP}
  - {name: gossip-udp, port: {{.Port}}, protocol: UDP}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{q .Name}}
{{- with .Namespace}}
  namespace: {{q .}}
{{- end}}
  labels: {app.kubernetes.io/name: {{q .Name}}, app.kubernetes.io/managed-by: ringrun}
spec:
  completionMode: Indexed
  completions: {{.N}}
  parallelism: {{.N}}
  backoffLimitPerIndex: {{.Retries}}
  podFailurePolicy: {rules: [{action: Ignore, onPodConditions: [{type: DisruptionTarget, status: "True"}]}]} # drained nodes do not count
  ttlSecondsAfterFinished: {{.Forgotten.Seconds}}
  template:
    metadata:
      labels: {app.kubernetes.io/name: {{q .Name}}, app.kubernetes.io/managed-by: ringrun}
    spec:
      subdomain: {{q .Name}}
      restartPolicy: Never # the job starts another
      terminationGracePeriodSeconds: {{.GraceSeconds}}
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {runAsNonRoot: {{ne .User 0}}, runAsUser: {{.User}}, runAsGroup: {{.User}}, fsGroup: {{.User}}}
      affinity:
        podAntiAffinity: # a node each, if there are enough
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: {{q .Name}}}
      containers:
      - name: peer
        image: {{q .Image}}
        command:
{{- range .Command}}
        - {{text .}}
{{- end}}
        env:
{{- range .Env}}
        - {name: {{q .Name}}, value: {{text .Value}}}
{{- end}}
        - {name: WORLD_SIZE, value: {{q .N}}}
        - {name: RANK, valueFrom: {fieldRef: {fieldPath: "metadata.annotations['batch.kubernetes.io/job-completion-index']"}}}
        - {name: MASTER_ADDR, value: {{.Name}}-0.{{.Name}}}
        - {name: MASTER_PORT, value: {{q .Port}}}
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: RINGRUN_BIND, value: "[$(POD_IP)]:{{.Port}}"}
        - {name: RINGRUN_SECRET, valueFrom: {secretKeyRef: {name: {{.Name}}-secret, key: "run-{{.Run}}"}}}
        - {name: RINGRUN_RUN, value: {{q .Run}}}
{{- range .Own}}
        - {name: {{.Name}}, value: {{text .Value}}}
{{- end}}
        ports:
        - {name: gossip-tcp, containerPort: {{.Port}}, protocol: TCP}
        - {name: gossip-udp, containerPort: {{.Port}}, protocol: UDP}
        resources:
          requests: {cpu: {{q .CPU}}, memory: {{q .Memory}}}
          limits: # none for processors: a peer that is throttled slows all
            memory: {{q .Memory}}
{{- range .Resources}}
            {{q .Name}}: {{q .Value}}
{{- end}}
        readinessProbe: # and no livenessProbe: the group itself leaves out who hangs
          tcpSocket: {port: gossip-tcp}
          periodSeconds: 10
        securityContext:
          allowPrivilegeEscalation: false
          capabilities: {drop: [ALL]}
          seccompProfile: {type: RuntimeDefault}
        volumeMounts:
{{- if .Claim}}
        - {name: shared, mountPath: {{q .Dir}}}
{{- end}}
{{- with .Home}}
        - {name: home, mountPath: {{q .}}}
{{- end}}
        - {name: shm, mountPath: /dev/shm}
      volumes:
{{- if .Claim}}
      - {name: shared, persistentVolumeClaim: {claimName: {{q .Claim}}}}
{{- end}}
{{- if .Home}}
      - {name: home, emptyDir: {}}
{{- end}}
      - {name: shm, emptyDir: {medium: Memory}} # the usual 64 MB are too few for the workers of a DataLoader
