"""A Lambda function for SQS events. It fails for a message whose body is "fail"."""


def handle(event, context):
    failures = []
    for record in event["Records"]:
        if record["body"] == "fail":
            failures.append({"itemIdentifier": record["messageId"]})
        else:
            print("handled", record["body"], flush=True)
    return {"batchItemFailures": failures}
