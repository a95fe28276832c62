# Opens up to 20 connections a second to the cluster IP of web.yaml's Service. From the first response on, it logs one line
# for each: "ok POD" or "failed REASON".
apiVersion: v1
kind: Pod
metadata: {name: traffic}
spec:
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 1
  containers:
    - name: traffic
      image: busybox:local
      command:
        - sh
        - -c
        - |
          request() { timeout 5 wget -qO- "http://${WEB_SERVICE_HOST:?}/hostname" 2>&1; }
          until request >/dev/null; do sleep 0.2; done
          while sleep 0.05; do
            if response=$(request); then echo "ok $response"; else echo "failed $response"; fi
          done
      resources:
        requests: {cpu: 100m}
