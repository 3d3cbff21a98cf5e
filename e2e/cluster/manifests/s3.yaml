# An S3 server for the demo in a cluster whose pods may not reach this machine. Its backups end with its pod.
apiVersion: apps/v1
kind: Deployment
metadata: {name: s3}
spec:
  selector: {matchLabels: {app: s3}}
  template:
    metadata: {labels: {app: s3}}
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
      - name: s3
        image: localhost/s3:dev
        args: [-dir, /data, -listen, ":9000"]
        env:
        - {name: AWS_ACCESS_KEY_ID, valueFrom: {secretKeyRef: {name: demo-backup, key: accessKeyID}}}
        - {name: AWS_SECRET_ACCESS_KEY, valueFrom: {secretKeyRef: {name: demo-backup, key: secretAccessKey}}}
        readinessProbe: {httpGet: {path: /healthz, port: 9000}, periodSeconds: 2}
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: buckets, mountPath: /data/buckets}
        - {name: bucket, mountPath: /data/buckets/backups} # each folder there is a bucket
      volumes:
      - {name: data, emptyDir: {}}
      - {name: buckets, emptyDir: {}}
      - {name: bucket, emptyDir: {}}
---
apiVersion: v1
kind: Service
metadata: {name: s3}
spec:
  selector: {app: s3}
  ports: [{port: 9000}]
