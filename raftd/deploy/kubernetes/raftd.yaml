# Three nodes in Kubernetes; clients use https://raftd-client:2379, see app.yaml.
# No public registry has the image. Build it from ../container/Containerfile, and load it into each
# host as localhost/raftd, or push it to your own registry and change `image` here and in app.yaml.
# Certificates first, where the CA's key is kept. Pod raftd-0 gets node 1, and so on:
#   raftctl tls init --cluster blue
#   raftctl tls issue-client operator --admin
#   mkdir pods
#   for pod in 0 1 2; do
#     raftctl tls issue $((pod + 1)) --host raftd-$pod.raftd --host raftd-client --renew
#     for part in crt key; do cp tls/node-$((pod + 1)).$part pods/raftd-$pod.$part; done
#   done
#   kubectl create secret generic raftd-pods --from-file=pods
#   kubectl create configmap raftd-ca --from-file=tls/ca.crt --from-file=tls/client-ca.crt
#   kubectl apply -f raftd.yaml
# A container sees only its own certificate and key; the kubelet of its host has the whole secret.
# Files mounted by subPath are not updated in a running pod. After renewing them:
#   kubectl rollout restart statefulset raftd
# To go from three nodes to five: add raftd-3 and raftd-4 to the secret, as nodes 4 and 5, then
#   kubectl scale statefulset raftd --replicas=5
#   kubectl exec raftd-0 -- raftctl member add 4 raftd-3.raftd:7001
#   kubectl exec raftd-0 -- raftctl member add 5 raftd-4.raftd:7001
# Before going back to three:
#   kubectl exec raftd-0 -- raftctl member remove 5 --yes
#   kubectl exec raftd-0 -- raftctl member remove 4 --yes
# A pod takes its id from its certificate, and ids are used once. If the volume of raftd-1 is lost,
# put a certificate for a new id into the secret as raftd-1, delete volume claim and pod, then
#   kubectl exec raftd-0 -- raftctl member replace 2 6=raftd-1.raftd:7001 --yes
# A pod that returns after its member was removed needs a new id too, and then member add.
apiVersion: v1
kind: Service
metadata:
  name: raftd
  labels: {app: raftd}
spec:
  clusterIP: None
  # Members find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {app: raftd}
  ports:
    - {name: peers, port: 7001}
    - {name: http, port: 7080}
    - {name: clients, port: 2379}
---
apiVersion: v1
kind: Service
metadata:
  name: raftd-client
  labels: {app: raftd}
spec:
  selector: {app: raftd}
  ports:
    - {name: clients, port: 2379}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raftd
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: raftd}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftd
spec:
  serviceName: raftd
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: raftd}
  template:
    metadata:
      labels: {app: raftd}
    spec:
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 7001
        runAsGroup: 7001
        fsGroup: 7001
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: raftd}
      containers:
        - name: raftd
          image: localhost/raftd
          imagePullPolicy: IfNotPresent
          command: [sh, -c]
          args:
            - |
              id=$(raftctl tls show /tls/node.crt | sed -n 's|.* raftd://[^/]*/\([0-9][0-9]*\) .*|\1|p')
              test -n "$id" || { echo "secret raftd-pods has no certificate $HOSTNAME.crt"; exit 2; }
              if [ "$id" -le 3 ]; then
                set -- --peers 1=raftd-0.raftd:7001,2=raftd-1.raftd:7001,3=raftd-2.raftd:7001
              else
                set -- --join raftd-0.raftd:7001,raftd-1.raftd:7001,raftd-2.raftd:7001
              fi
              exec raftd --id "$id" "$@" --listen 0.0.0.0:7001 --advertise "$HOSTNAME.raftd:7001" \
                --metrics-listen 0.0.0.0:7080 --client-listen 0.0.0.0:2379 \
                --tls-cert /tls/node.crt --tls-key /tls/node.key \
                --tls-ca /ca/ca.crt --client-ca /ca/client-ca.crt
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          resources:
            requests: {memory: 256Mi}
            limits: {memory: 2Gi}
          ports:
            - {name: peers, containerPort: 7001}
            - {name: http, containerPort: 7080}
            - {name: clients, containerPort: 2379}
          # Opening a large log takes a while. /livez also succeeds without a quorum.
          startupProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: ca, mountPath: /ca, readOnly: true}
            - {name: tls, mountPath: /tls/node.crt, subPathExpr: "$(POD_NAME).crt", readOnly: true}
            - {name: tls, mountPath: /tls/node.key, subPathExpr: "$(POD_NAME).key", readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: raftd-pods, defaultMode: 0440}
        - name: ca
          configMap: {name: raftd-ca}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
