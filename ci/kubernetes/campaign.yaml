# Runs each shard of a campaign in a pod with /dev/kvm. Set up for 10 shards: `harness shards … --shards 10`. Build the image
# from the Containerfile in this folder. The pods meet the Pod Security level `baseline`.
#
#   kubectl delete --ignore-not-found job/campaign job/merge configmap/campaign     # left by an earlier campaign
#   kubectl create configmap campaign --from-file=campaign.json
#   kubectl apply -f campaign.yaml
#   until kubectl get job/campaign -o jsonpath='{.status.conditions[*].type}' | grep -qE 'Complete|Failed'; do sleep 30; done
#   kubectl apply -f merge.yaml
#   until kubectl get job/merge -o jsonpath='{.status.conditions[*].type}' | grep -qE 'Complete|Failed'; do sleep 5; done
#   kubectl logs job/merge
#   kubectl wait --for=condition=complete --timeout=0 job/merge     # fails if the merge failed
#
# If a shard is lost, the merge reports the campaign as incomplete; `kubectl logs --selector job-name=campaign --prefix` shows why.
# A shard exits with 0 once it has run its attempts, whatever their results. It is retried, possibly on the same node, if its
# environment failed (exit code 3) or its pod was deleted, but not after a configuration error (2) or a harness bug (4).
apiVersion: batch/v1
kind: Job
metadata:
  name: campaign
spec:
  completionMode: Indexed
  completions: 10
  parallelism: 10
  backoffLimitPerIndex: 2
  podFailurePolicy:
    rules:
      # A drained node or a preempted pod does not count as a failure.
      - action: Ignore
        onPodConditions:
          - type: DisruptionTarget
            status: "True"
      - action: Count
        onExitCodes:
          containerName: harness
          operator: In
          values: [3, 130, 137, 143]
      - action: FailIndex
        onExitCodes:
          containerName: harness
          operator: NotIn
          values: [0, 3, 130, 137, 143]
  template:
    metadata:
      labels:
        app.kubernetes.io/name: harness
    spec:
      restartPolicy: Never
      # Enough time for a run to shut down cleanly.
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: harness
      containers:
        - name: harness
          # Your image. Pin it by digest (`…/harness@sha256:…`) so that all shards use the same one.
          image: registry.example.org/harness
          # Packs are named by campaign and shard.
          args: [detect, --campaign, /campaign/campaign.json, --shard, index, --pack, /packs]
          resources:
            requests:
              cpu: "4"
              memory: 8Gi
            limits:
              # github.com/squat/generic-device-plugin, with `--domain squat.ai`, and a device named kvm with `path: /dev/kvm`
              squat.ai/kvm: 1
          volumeMounts:
            - {name: campaign, mountPath: /campaign, readOnly: true}
            - {name: packs, mountPath: /packs}
      volumes:
        - name: campaign
          configMap: {name: campaign}
        - name: packs
          persistentVolumeClaim: {claimName: packs}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: packs
spec:
  accessModes: [ReadWriteMany]
  resources:
    requests:
      storage: 10Gi
