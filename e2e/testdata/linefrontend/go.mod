module example.com/linefrontend

go 1.27.0

require github.com/leasemq/broker v0.0.0

// Run "go mod tidy" before the first build. The other requirements come from the broker's go.mod.
replace github.com/leasemq/broker => ../../..
