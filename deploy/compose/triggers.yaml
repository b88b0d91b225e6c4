# A broker whose queue "orders" triggers the Lambda function in function/handler.py; see docs/build/triggers.md.
# For development only: the broker has no login, and AWS offers the emulator in its base images for testing.
services:
  leasemq:
    build: { context: ../.., dockerfile: deploy/Dockerfile }
    restart: unless-stopped
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    stop_grace_period: 30s
    environment:
      BROKER_DEV: "true"
      BROKER_QUEUES: >-
        {orders: {redelivery: {delay: 1s}, dead_letter: {queue: orders-dead, max_receives: 3}}, orders-dead: {}}
      # The emulator crashes if it gets two requests at a time. So concurrency is 1, and timeout exceeds the function's.
      BROKER_TRIGGERS: >-
        [{queue: orders, url: "http://function:8080/2015-03-31/functions/function/invocations",
        format: lambda, concurrency: 1, timeout: 40s}]
    # These listeners have no login, so they are published only on the host's loopback interface.
    ports:
      - 127.0.0.1:9324:9324 # SQS
      - 127.0.0.1:9325:9325 # admin API and web console

  function:
    image: public.ecr.aws/lambda/python:3.14
    command: [handler.handle]
    # The emulator can still crash if the broker restarts during a call.
    restart: unless-stopped
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    environment:
      AWS_LAMBDA_FUNCTION_TIMEOUT: "30"
    volumes: ["./function:/var/task:ro,z"]
