package plugins

// A BannerProvider is a [Frontend] that writes its own entry in the startup banner. By default, the entry
// lists the frontend's addresses.
type BannerProvider interface {
	// Banner returns lines that show how to connect. They must not contain secrets. The addrs argument maps
	// listener names to addresses.
	Banner(addrs map[string]string) []string
}

// A Warner is a [Plugin] that reports settings that are valid but probably unintended. The warnings appear at startup
// and in "broker config check".
type Warner interface {
	// Warnings examines the plugin's configuration. It may be called before Init.
	Warnings() []string
}
