package sqs

import (
	"fmt"
	"strings"
)

// recordedCases covers behavior that was observed on real AWS, but that AWS's documentation omits or describes
// differently.
func recordedCases() []rawCase {
	const (
		setPolicy = `{"QueueUrl":"q","Attributes":{"Policy":"{\"Statement\":%s}"}}`
		found     = " were found in a statement from the submitted policy, max allowed is "
	)
	list := func(n int, item string) string { return strings.TrimSuffix(strings.Repeat(item+",", n), ",") }
	conditions := func(n int) string {
		var keys []string
		for i := range n {
			keys = append(keys, fmt.Sprintf(`\"aws:PrincipalTag/%d\":\"x\"`, i))
		}
		return fmt.Sprintf(setPolicy, `[{\"Condition\":{\"StringEquals\":{`+strings.Join(keys, ",")+`}}}]`)
	}
	send := func(dedup string) string {
		return `SendMessage {"QueueUrl":"q.fifo","MessageBody":"x","MessageGroupId":"g","MessageDeduplicationId":"` + dedup + `"}`
	}
	actions := func(n int) string { return fmt.Sprintf(setPolicy, `{\"Action\":[`+list(n, `\"SQS:*\"`)+`]}`) }
	principals := func(n int) string {
		return fmt.Sprintf(setPolicy, `{\"Action\":\"SQS:*\",\"Principal\":{\"AWS\":[`+list(n, `\"111122223333\"`)+`]}}`)
	}
	return []rawCase{
		{name: "error/QueueName absent", action: "CreateQueue", in: `{}`, code: codeParameter, text: "Value for parameter QueueName is invalid. Reason: Must specify a queue name."},
		{name: "error/QueueName absent from GetQueueUrl", action: "GetQueueUrl", in: `{}`, code: codeParameter, text: "Value for parameter QueueName is invalid. Reason: Must specify a queue name."},
		{name: "error/QueueName empty", action: "CreateQueue", in: `{"QueueName":""}`, code: codeParameter, text: "Queue name cannot be empty"},
		{
			name: "error/name taken with other tags", given: []string{`CreateQueue {"QueueName":"q","tags":{"a":"1"}}`}, action: "CreateQueue", in: `{"QueueName":"q","tags":{"a":"2"}}`,
			code: "QueueAlreadyExists", text: "A queue already exists with the same name and a different value for tags ",
		},
		{
			name: "feature/change by an older handle", given: []string{makeQ, sendX, receiveX, "advance 31s", `ReceiveMessage {"QueueUrl":"q"} => [handle 2]`}, action: "ChangeMessageVisibility", in: `{"QueueUrl":"q","ReceiptHandle":"[handle 1]","VisibilityTimeout":0}`,
			code: codeParameter, text: "Value [handle 1] for parameter ReceiptHandle is invalid. Reason: The receipt handle has expired.", then: []string{`ReceiveMessage {"QueueUrl":"q"} => {}`},
		},
		{
			name: "feature/invalidated attempt id", given: []string{makeFIFO, send("a"), send("b"), `ReceiveMessage {"QueueUrl":"q.fifo","ReceiveRequestAttemptId":"x"} => [handle 1]`, `DeleteMessage {"QueueUrl":"q.fifo","ReceiptHandle":"[handle 1]"}`},
			action: "ReceiveMessage", in: `{"QueueUrl":"q.fifo","ReceiveRequestAttemptId":"x"}`, only: awsJSON, json: `{"Messages":[{"MessageId":"[id 2]","ReceiptHandle":"[handle 2]","MD5OfBody":"` + md5X + `","Body":"x"}]}`,
		},
		{
			name: "feature/malformed trace header", given: []string{makeQ, `SendMessage {"QueueUrl":"q","MessageBody":"x","MessageSystemAttributes":{"AWSTraceHeader":{"DataType":"String","StringValue":"odd"}}}`}, action: "ReceiveMessage", in: `{"QueueUrl":"q","MessageSystemAttributeNames":["AWSTraceHeader"]}`, only: awsJSON,
			json: `{"Messages":[{"MessageId":"[id 1]","ReceiptHandle":"[handle 1]","MD5OfBody":"` + md5X + `","Body":"x","Attributes":{"AWSTraceHeader":"odd"}}]}`,
		},
		{
			name: "feature/policy with other labels is the same", given: []string{`CreateQueue {"QueueName":"q","Attributes":{"Policy":"{\"Statement\":[{\"Sid\":\"a\",\"Action\":\"SQS:*\"}]}"}}`}, action: "CreateQueue",
			in: `{"QueueName":"q","Attributes":{"Policy":"{\"Statement\":{\"Action\":\"SQS:*\",\"Sid\":\"b\"}}"}}`, json: `{"QueueUrl":"` + urlQ + `"}`, xml: "<QueueUrl>" + urlQ + "</QueueUrl>",
		},
		{
			name: "error/name taken with another policy", given: []string{`CreateQueue {"QueueName":"q","Attributes":{"Policy":"{\"Statement\":[{\"Sid\":\"a\",\"Action\":\"SQS:*\"}]}"}}`}, action: "CreateQueue",
			in: `{"QueueName":"q","Attributes":{"Policy":"{\"Statement\":[{\"Sid\":\"a\",\"Action\":\"SQS:SendMessage\"}]}"}}`, code: "QueueAlreadyExists", text: "A queue already exists with the same name and a different value for attribute Policy",
		},
		{name: "error/no attribute to set", only: awsJSON, given: []string{makeQ}, action: "SetQueueAttributes", in: `{"QueueUrl":"q","Attributes":{}}`, code: codeMissing, text: "The request must contain the parameter Attribute.Name."},
		{name: "limit/policy/20 statements", given: []string{makeQ}, action: "SetQueueAttributes", in: fmt.Sprintf(setPolicy, "["+list(20, "{}")+"]"), void: true},
		{name: "limit/policy/21 statements", given: []string{makeQ}, action: "SetQueueAttributes", in: fmt.Sprintf(setPolicy, "["+list(21, "{}")+"]"), code: "OverLimit", text: "21 statements were found in the submitted policy, max allowed is 20"},
		{name: "limit/policy/7 actions", given: []string{makeQ}, action: "SetQueueAttributes", in: actions(7), void: true},
		{name: "limit/policy/8 actions", given: []string{makeQ}, action: "SetQueueAttributes", in: actions(8), code: "OverLimit", text: "8 actions" + found + "7"},
		{name: "limit/policy/10 conditions", given: []string{makeQ}, action: "SetQueueAttributes", in: conditions(10), void: true},
		{name: "limit/policy/50 principals", given: []string{makeQ}, action: "SetQueueAttributes", in: principals(50), void: true},
		{name: "limit/policy/51 principals", given: []string{makeQ}, action: "SetQueueAttributes", in: principals(51), code: "InvalidAttributeValue", text: "Invalid value for the parameter 51 principals" + found + "50."},
		{name: "limit/policy/11 conditions", given: []string{makeQ}, action: "SetQueueAttributes", in: conditions(11), code: "OverLimit", text: "11 conditions" + found + "10"},
		{
			name: "feature/names: wildcard", given: []string{makeQ, `SendMessage {"QueueUrl":"q","MessageBody":"x","MessageAttributes":{"a":{"DataType":"String","StringValue":"1"}}}`}, action: "ReceiveMessage", in: `{"QueueUrl":"q","MessageAttributeNames":["*"]}`, only: awsJSON,
			json: `{"Messages":[{"MessageId":"[id 1]","ReceiptHandle":"[handle 1]","MD5OfBody":"` + md5X + `","Body":"x","MD5OfMessageAttributes":"314c77b249893c6b3c765a42cc08b245","MessageAttributes":{"a":{"StringValue":"1","DataType":"String"}}}]}`,
		},
		{
			name: "error/unknown key of RedrivePolicy", given: []string{makeDLQ, makeQ}, action: "SetQueueAttributes", in: `{"QueueUrl":"q","Attributes":{"RedrivePolicy":"{\"deadLetterTargetArn\":\"` + arnDLQ + `\",\"maxReceiveCount\":1,\"more\":1}"}}`,
			code: codeParameter, text: `Value {"deadLetterTargetArn":"` + arnDLQ + `","maxReceiveCount":1,"more":1} for parameter RedrivePolicy is invalid. Reason: Only following attributes are supported: [maxReceiveCount, deadLetterTargetArn].`,
		},
		{
			name: "error/sources in another region", given: []string{makeQ}, action: "SetQueueAttributes", in: `{"QueueUrl":"q","Attributes":{"RedriveAllowPolicy":"{\"redrivePermission\":\"byQueue\",\"sourceQueueArns\":[\"arn:aws:sqs:eu-west-1:000000000000:s\"]}"}}`,
			code: codeParameter, text: `Value {"redrivePermission":"byQueue","sourceQueueArns":["arn:aws:sqs:eu-west-1:000000000000:s"]} for parameter RedriveAllowPolicy is invalid. Reason: Amazon SQS can't create the redrive allow policy. All source queue ARNs must be in the same region as the current SQS queue.`,
		},
	}
}
