package access

import "context"

type operatorKey struct{}

// WithOperator returns the context for a request that a user of the admin API has sent.
func WithOperator(ctx context.Context, u User) context.Context {
	return context.WithValue(ctx, operatorKey{}, &u)
}

// OperatorOf returns the user of a request to the admin API. It returns nil for a token or an anonymous client,
// because neither is a user that could be removed.
func OperatorOf(ctx context.Context) *User {
	u, _ := ctx.Value(operatorKey{}).(*User)
	return u
}
