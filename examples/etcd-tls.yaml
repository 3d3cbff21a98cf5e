# Three members with TLS on every port, and your own certificates. Create these Secrets first:
#
#   kubectl create secret generic etcd-ca --from-file=ca.crt
#   kubectl create secret generic etcd-peer-ca --from-file=ca.crt=peer-ca.crt
#   kubectl create secret tls etcd-server --cert=server.crt --key=server.key
#   kubectl create secret tls etcd-client --cert=client.crt --key=client.key
#   kubectl create secret tls etcd-peer --cert=peer.crt --key=peer.key
#
# For an Etcd `etcd-tls` in namespace `default`, the server certificate needs the names etcd-tls-local,
# etcd-tls-client.default.svc, *.etcd-tls-peer.default.svc and localhost. The peer certificate needs the names
# *.etcd-tls-peer.default.svc and *.etcd-tls-peer.default.svc.cluster.local (with the DNS domain of your cluster), and
# must be valid for server and client authentication. It has a CA of its own, so that no client can join as a member.
apiVersion: druid.gardener.cloud/v1alpha1
kind: Etcd
metadata:
  name: etcd-tls
spec:
  replicas: 3
  etcd:
    clientUrlTls:
      tlsCASecretRef: {name: etcd-ca, dataKey: ca.crt}
      serverTLSSecretRef: {name: etcd-server}
      clientTLSSecretRef: {name: etcd-client}
    peerUrlTls:
      tlsCASecretRef: {name: etcd-peer-ca, dataKey: ca.crt}
      serverTLSSecretRef: {name: etcd-peer}
  backup:
    # Optional: Druid creates certificates for the API of the steward if you leave this out.
    tls:
      tlsCASecretRef: {name: etcd-ca, dataKey: ca.crt}
      serverTLSSecretRef: {name: etcd-server}
      clientTLSSecretRef: {name: etcd-client}
