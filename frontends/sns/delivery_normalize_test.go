package sns

import "testing"

func TestMissingRetryMembersReadBackAsNull(t *testing.T) {
	const want = `{"healthyRetryPolicy":{"minDelayTarget":null,"maxDelayTarget":null,"numRetries":5,"numMaxDelayRetries":null,` +
		`"numNoDelayRetries":0,"numMinDelayRetries":null,"backoffFunction":null},"sicklyRetryPolicy":null,` +
		`"throttlePolicy":{"maxReceivesPerSecond":2},"requestPolicy":null,"guaranteed":false}`
	got, err := normalizeDelivery(`{"healthyRetryPolicy": {"numRetries": 5, "numNoDelayRetries": 0}, "throttlePolicy": {"maxReceivesPerSecond": 2}}`)
	if got != want || err != nil {
		t.Fatalf("got %s and error %v, want %s", got, err, want)
	}
	wantRetry := retryPolicy{MinDelay: 20, MaxDelay: 20, Retries: 5, Backoff: "linear"}
	if p, err := parseDelivery(got); err != nil || *p.Retry != wantRetry {
		t.Errorf("the stored policy has the retries %+v and error %v, want %+v", p.Retry, err, wantRetry)
	}
}
