# A GitHub Actions workflow that uses LeaseMQ instead of ElasticMQ. Copy it to .github/workflows/ in your project.
#
# No LeaseMQ image is published. Build one and push it to your registry, as docs/deploy/docker.md describes. Then set the
# repository variable LEASEMQ_IMAGE to the image's name.
name: test
on: [push, pull_request]

jobs:
  test:
    runs-on: ubuntu-latest
    services:
      # The job starts once the image's health check passes.
      sqs:
        image: ${{ vars.LEASEMQ_IMAGE }}
        ports: ["9324:9324"]
        env:
          BROKER_DEV: "true" # accept any credentials
          BROKER_STORAGE_IN_MEMORY: "true" # store nothing on disk
          BROKER_QUEUES: "{orders: {visibility_timeout: 10s}, jobs.fifo: {content_dedup: true}}"
    env:
      AWS_ENDPOINT_URL_SQS: http://localhost:9324
      AWS_ACCESS_KEY_ID: test
      AWS_SECRET_ACCESS_KEY: test
      AWS_DEFAULT_REGION: us-east-1
      AWS_REGION: us-east-1
    steps:
      - uses: actions/checkout@v4
      # Replace this step with your tests.
      - run: aws sqs send-message --queue-url "$AWS_ENDPOINT_URL_SQS/000000000000/orders" --message-body hello
