# Copies the backups of the last 30 days to another bucket. This needs no Etcd.
apiVersion: v1
kind: Secret
metadata:
  name: etcd-backup-target
stringData:
  region: eu-west-1
  accessKeyID: REPLACE-WITH-ACCESS-KEY-ID
  secretAccessKey: REPLACE-WITH-SECRET-ACCESS-KEY
---
apiVersion: druid.gardener.cloud/v1alpha1
kind: EtcdOpsTask
metadata:
  name: copy-backups
spec:
  config:
    etcdCopyBackups:
      sourceStore:
        provider: S3
        container: my-etcd-backups
        prefix: default/etcd-three
        secretRef: {name: etcd-backup-s3} # see etcd-three.yaml
      targetStore:
        provider: S3
        container: my-other-etcd-backups
        prefix: default/etcd-three
        secretRef: {name: etcd-backup-target}
      maxBackupAge: 30
