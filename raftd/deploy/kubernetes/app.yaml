# Two replicas of an application that uses the cluster of raftd.yaml. Where the CA's key is kept:
#   raftctl tls issue-client orders --read-write --prefix orders/
#   kubectl create secret generic orders-tls --from-file=tls/ca.crt \
#     --from-file=tls/client-orders.crt --from-file=tls/client-orders.key
#   kubectl create configmap orders --from-file=../example/worker.py
#   kubectl apply -f app.yaml
# The certificate lasts 30 days. Renew it with --renew and update the secret; no restart is needed.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders
spec:
  replicas: 2
  selector:
    matchLabels: {app: orders}
  template:
    metadata:
      labels: {app: orders}
    spec:
      securityContext:
        runAsNonRoot: true
        runAsUser: 7001
        runAsGroup: 7001
        fsGroup: 7001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: orders
          image: localhost/raftd
          imagePullPolicy: IfNotPresent
          command: [python, /example/worker.py]
          env:
            - {name: RAFTCTL_SOCKET, value: ""}
            - {name: RAFTCTL_ENDPOINT, value: "https://raftd-client:2379"}
            - {name: RAFTCTL_CACERT, value: /tls/ca.crt}
            - {name: RAFTCTL_CERT, value: /tls/client-orders.crt}
            - {name: RAFTCTL_KEY_FILE, value: /tls/client-orders.key}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: example, mountPath: /example, readOnly: true}
            - {name: tls, mountPath: /tls, readOnly: true}
      volumes:
        - name: example
          configMap: {name: orders}
        - name: tls
          secret: {secretName: orders-tls, defaultMode: 0440}
