# Copies the newest ten backups from one store to another, after waiting up to ten minutes for the final snapshot
# of the source.
apiVersion: druid.gardener.cloud/v1alpha1
kind: EtcdCopyBackupsTask
metadata:
  name: copy-backups-legacy
spec:
  podLabels:
    networking.gardener.cloud/to-public-networks: allowed
  sourceStore:
    provider: Local
    container: etcd-backups
    prefix: etcd-local
    secretRef: {name: etcd-backup-local} # see etcd-local-store.yaml
  targetStore:
    provider: S3
    container: my-etcd-backups
    prefix: default/etcd-local
    secretRef: {name: etcd-backup-s3} # see etcd-three.yaml
  maxBackups: 10
  waitForFinalSnapshot:
    enabled: true
    timeout: 10m
