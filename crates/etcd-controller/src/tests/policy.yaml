# Each case has a part of a spec, a text of the refusal, and the policy that allows the spec, if there is one.
- [{runAsRoot: true}, spec.runAsRoot, {runAsRoot: true}]
- [{etcd: {image: "own.example/etcd:3.6"}}, spec.etcd.image, {images: [own.example]}]
- [{backup: {image: "druid/etcd-steward:old"}}, spec.backup.image, {images: [druid/etcd-steward]}]
- [{priorityClassName: system-node-critical}, spec.priorityClassName, {priorityClasses: ["system-*"]}]
- [{storageClass: fast}, spec.storageClass, {storageClasses: [fast]}]
- [{backup: {scratchVolume: {storageClass: fast}}}, spec.backup.scratchVolume, {storageClasses: [fast]}]
- [{backup: {scratchVolume: {storageClass: ""}}}, spec.backup.scratchVolume, {storageClasses: ["*"]}]
- [{schedulingConstraints: {tolerations: [{operator: Exists}]}}, tolerations, {tolerations: ["*"]}]
- - schedulingConstraints:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: zone, namespaceSelector: {}}]
  - podAntiAffinity
  - null
- [{labels: {a.example/b: c}}, spec.labels, {labels: ["a.example/*"]}]
- [{labels: {aadpodidbinding: admin}}, spec.labels, {labels: [aadpodidbinding]}]
- [{annotations: {a.example/b: c}}, spec.annotations, {annotations: [a.example/b=c]}]
- [{jobs: {labels: {a.example/b: c}}}, spec.jobs.labels, {labels: [a.example/b]}]
- [{jobs: {annotations: {a.example/b: c}}}, spec.jobs.annotations, {annotations: [a.example/b]}]
- [{etcd: {clientService: {type: NodePort}}}, policy.serviceTypes, {serviceTypes: [NodePort]}]
- [{etcd: {clientService: {labels: {a.example/b: c}}}}, clientService.labels, {labels: [a.example/b]}]
- [{etcd: {clientService: {annotations: {a.example/b: c}}}}, clientService.annotations, {annotations: [a.example/b]}]
- [{serviceAccount: {annotations: {a.example/b: ns}}}, spec.serviceAccount, {annotations: ["a.example/b={namespace}"]}]
- [{volumes: [{name: a, hostPath: {path: /backups/ns/a}}]}, hostPath is only allowed, null]
- [{volumes: [{name: a, projected: {sources: [{serviceAccountToken: {path: a}}]}}]}, policy.volumes, {volumes: [projected]}]
- [{volumes: [{name: a, persistentVolumeClaim: {claimName: a}}]}, policy.volumes, {volumes: [persistentVolumeClaim]}]
- - volumes: [{name: a, ephemeral: {volumeClaimTemplate: {spec: {storageClassName: fast}}}}]
  - policy.storageClasses
  - {volumes: [ephemeral], storageClasses: [fast]}
- [{volumes: [{name: a, emptyDir: {}}], etcd: {volumeMounts: [{name: a, mountPath: /usr/local/bin}]}}, must not overlap /usr, null]
- [{volumes: [{name: a, emptyDir: {}}], backup: {volumeMounts: [{name: a, mountPath: /etc/ssl}]}}, spec.backup.volumeMounts, null]
- [{etcd: {env: [{name: PATH, value: /mnt}]}}, spec.etcd.env, {env: [PATH]}]
- [{backup: {env: [{name: HTTPS_PROXY, value: "http://a.example"}]}}, spec.backup.env, {env: ["*_PROXY"]}]
- [{backup: {env: [{name: AWS_ROLE_ARN, value: admin}]}}, policy.env, {env: [AWS_ROLE_ARN]}]
- [{etcd: {extraOptions: {log-outputs: "stderr,/var/etcd/data/log"}}}, log-outputs, null]
- [{etcd: {extraOptions: {auth-token: "jwt,sign-method=HS256,priv-key=/var/etcd/tls/../data/key"}}}, auth-token, null]
- [{etcd: {extraOptions: {max-request-bytes: "67108865"}}}, max-request-bytes, null]
- [{etcd: {extraOptions: {distributed-tracing-address: "a.example:4317"}}}, policy.hosts, {hosts: [a.example]}]
- [{etcd: {extraOptions: {experimental-distributed-tracing-address: "unix:/a.ns.svc:1"}}}, a host and a port, null]
- - etcd:
      bootstrapWithExistingCluster:
        members: [{name: old, peerUrls: ["https://old.ns.svc:2380"]}]
        clientEndpoints: ["https://old.other.svc:2379"]
  - old.other.svc
  - hosts: ["*.other.svc"]
- - etcd: {additionalAdvertisePeerURLs: [{memberName: main-0, urls: ["https://webhook.ns.svc:2380"]}]}
  - policy.certificateNames
  - certificateNames: ["*.{namespace}.svc"]
- - etcd: {additionalAdvertisedURLs: {peerURLs: {members: [{name: main-0, urls: ["https://a.example:2380"]}]}}}
  - policy.hosts
  - {hosts: [a.example], certificateNames: [a.example]}
- - etcd: {additionalAdvertisedURLs: {clientURLs: {members: [{name: main-0, urls: ["https://webhook.ns.svc:2379"]}]}}}
  - policy.certificateNames
  - certificateNames: ["*.{namespace}.svc"]
- [{etcd: {clientUrlTls: {additionalNames: [a.example]}}}, additionalNames, {certificateNames: [a.example]}]
- - etcd: {clientUrlTls: {managed: null, issuerRef: {kind: ClusterIssuer, name: ca-ns}}}
  - clientUrlTls.issuerRef
  - issuers: ["ClusterIssuer/ca-{namespace}"]
- - etcd: {peerUrlTls: {managed: null, issuerRef: {group: a.example, name: ca}}}
  - peerUrlTls.issuerRef
  - issuers: [Issuer.a.example/ca]
- [{backup: {tls: {tlsCASecretRef: {name: ca}, serverTLSSecretRef: {name: server}}}}, allowedClientNames, null]
