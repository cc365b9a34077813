# migration.yaml, with job.yaml beside it
name: migration
description: the database migration completes
profile: bonding-vlans
registries: [docker.io]
nodes:
  - {name: server-1, role: server}
  - {name: agent-1, role: agent, memory_mib: 1024}
steps:
  - delete: job.yaml                    # a Job cannot be changed, only replaced
  - apply: job.yaml
  - {wait: job/migrate, for: Complete, within: 3m}
