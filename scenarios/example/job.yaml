# This Job fails on purpose: SCHEMA has the wrong value.
apiVersion: batch/v1
kind: Job
metadata: {name: migrate}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: migrate
          image: busybox:1.37
          env:
            - {name: SCHEMA, value: v1}
          command:
            - sh
            - -c
            - |
              echo "checking the schema"
              if [ "$SCHEMA" != v2 ]; then
                echo "error: expected schema v2, found $SCHEMA"
                exit 7
              fi
              echo "migrated"
