self-hosted-runner:
  labels: [debian]
