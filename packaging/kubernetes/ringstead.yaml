# One node on each machine with the label ringstead=storage. See docs/start/packages.md.
# A DaemonSet on the host's network: the ring names IP addresses and local disks, and a pod's address would change.
apiVersion: v1
kind: Namespace
metadata:
  name: ringstead
  labels:
    pod-security.kubernetes.io/enforce: privileged # the only level that allows hostNetwork and hostPath
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: ringstead
  namespace: ringstead
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: ringstead}
  updateStrategy:
    type: OnDelete # delete one pod at a time, when `ringstead node may-stop` agrees
  template:
    metadata:
      labels: {app.kubernetes.io/name: ringstead}
    spec:
      nodeSelector: {ringstead: storage}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 180
      securityContext:
        runAsNonRoot: true
        runAsUser: 6200
        runAsGroup: 6200
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: node
          image: localhost/ringstead # replace by the name in your registry
          imagePullPolicy: IfNotPresent
          ports:
            - {name: s3, containerPort: 8080}
            - {name: api, containerPort: 8081}
          # No liveness probe: the node restarts its own services, and a new pod waits for its operator.
          readinessProbe:
            httpGet: {path: /healthcheck, port: s3, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 3
          resources:
            requests: {cpu: "1", memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: state, mountPath: /var/lib/ringstead}
            - {name: disks, mountPath: /srv/ringstead, mountPropagation: HostToContainer}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: state, hostPath: {path: /var/lib/ringstead, type: Directory}}
        - {name: disks, hostPath: {path: /srv/ringstead, type: Directory}}
        - {name: tmp, emptyDir: {}}
---
apiVersion: v1
kind: Service
metadata:
  name: s3
  namespace: ringstead
spec:
  selector: {app.kubernetes.io/name: ringstead}
  ports:
    - {name: s3, port: 443, targetPort: s3}
