# Merges the shards' packs. Exit codes: 0 if all shards are present and no test is flaky, 1 if a test is flaky, 6 if a shard is missing.
apiVersion: batch/v1
kind: Job
metadata:
  name: merge
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: merge
          image: registry.example.org/harness # as in campaign.yaml
          args: [merge, --campaign, /campaign/campaign.json, /packs]
          volumeMounts:
            - {name: campaign, mountPath: /campaign, readOnly: true}
            - {name: packs, mountPath: /packs, readOnly: true}
      volumes:
        - name: campaign
          configMap: {name: campaign}
        - name: packs
          persistentVolumeClaim: {claimName: packs}
