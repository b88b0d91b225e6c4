package plugins

// A BannerProvider is a [Frontend] that writes its own entry in the startup banner. By default, the entry
// lists the frontend's addresses.
type BannerProvider interface {
	// Banner returns lines that show how to connect. They must not contain secrets. The addrs argument maps
	// listener names to addresses.
	Banner(addrs map[string]string) []string
}

// A Warner is a [Plugin] that reports what an operator should act on, such as a setting that is probably unintended. The
// warnings appear in the log, the console, "broker status" and "broker config check".
type Warner interface {
	// Warnings may be called at any time, also before Init and concurrently, and must not block. A text must contain no
	// secrets, and should stay the same while its condition lasts, because each new text is logged.
	Warnings() []string
}
