# Backs up the etcd of a cluster that kubeadm has made, with a steward on each node of the control plane.
# See docs/usage/standalone.md.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: etcd-steward
  namespace: kube-system
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: etcd-steward}
  template:
    metadata:
      labels: {app.kubernetes.io/name: etcd-steward}
    spec:
      nodeSelector: {node-role.kubernetes.io/control-plane: ""}
      tolerations:
      - {key: node-role.kubernetes.io/control-plane, effect: NoSchedule}
      priorityClassName: system-cluster-critical
      # The node's member listens on its loopback, and backups need neither the pod network nor the cluster's DNS.
      hostNetwork: true
      automountServiceAccountToken: false
      enableServiceLinks: false
      containers:
      - name: etcd-steward
        # If you have pushed the image yourself, or mirrored it, name it here, and let it be pulled.
        image: druid/etcd-steward:VERSION
        imagePullPolicy: Never
        args: [snapshot, "--listen-health=0.0.0.0:2382"]
        # Variables and not flags, so that the commands that you run with `kubectl exec` have them too.
        env:
        - {name: ETCDCTL_ENDPOINTS, value: "https://127.0.0.1:2379"} # with IPv6: https://[::1]:2379
        - {name: ETCDCTL_CACERT, value: /pki/ca.crt}
        - {name: ETCDCTL_CERT, value: /pki/client.crt}
        - {name: ETCDCTL_KEY, value: /pki/client.key}
        # For a bucket, change these two variables, and create the Secret etcd-steward with the files s3.json and key.txt.
        # Set SNAPSHOT_ENCRYPTION_KEYS to /store/key.txt, and remove the volume `backups`.
        - {name: STORAGE_PROVIDER, value: Local}
        - {name: STORAGE_CONTAINER, value: /backups}
        - {name: AWS_APPLICATION_CREDENTIALS_JSON, value: /store/s3.json}
        ports:
        - {name: metrics, containerPort: 2382}
        readinessProbe:
          httpGet: {host: 127.0.0.1, port: metrics, path: /readyz}
        resources:
          requests: {cpu: 20m, memory: 128Mi}
        terminationMessagePolicy: FallbackToLogsOnError
        securityContext:
          # Only root may read kubeadm's keys. As their owner, it needs no capability.
          runAsUser: 0
          allowPrivilegeEscalation: false
          capabilities: {drop: [ALL]}
          readOnlyRootFilesystem: true
          seccompProfile: {type: RuntimeDefault}
        volumeMounts:
        - {name: ca, mountPath: /pki/ca.crt, readOnly: true}
        - {name: certificate, mountPath: /pki/client.crt, readOnly: true}
        - {name: key, mountPath: /pki/client.key, readOnly: true}
        - {name: backups, mountPath: /backups}
        - {name: store, mountPath: /store, readOnly: true}
        - {name: temp, mountPath: /tmp}
      volumes:
      # Single files, because their folder also has the key of the CA.
      - {name: ca, hostPath: {path: /etc/kubernetes/pki/etcd/ca.crt, type: File}}
      - {name: certificate, hostPath: {path: /etc/kubernetes/pki/etcd/healthcheck-client.crt, type: File}}
      - {name: key, hostPath: {path: /etc/kubernetes/pki/etcd/healthcheck-client.key, type: File}}
      - {name: backups, hostPath: {path: /var/backups/etcd, type: DirectoryOrCreate}}
      - {name: store, secret: {secretName: etcd-steward, optional: true}}
      - {name: temp, emptyDir: {}}
