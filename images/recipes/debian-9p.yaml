# debian-k3s with a 9p server, and with Debian's kernel for real machines: the cloud kernel has no 9p. For the scenarios of FM-6.
name: debian-9p
extends: debian-k3s

packages:
  - diod
  - linux-image-{arch}

# Drivers for hardware that no guest has
exclude:
  - /lib/modules/*/kernel/sound/*
  - /lib/modules/*/kernel/drivers/gpu/*
  - /lib/modules/*/kernel/drivers/media/*
  - /lib/modules/*/kernel/drivers/infiniband/*
  - /lib/modules/*/kernel/drivers/net/ethernet/*
  - /lib/modules/*/kernel/drivers/net/wireless/*
