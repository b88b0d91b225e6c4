package configs

import "slices"

// optInAddresses lists the address settings that still need their opt-in default. A setting needs it if the "frontends"
// setting names its plugin, and none of that plugin's listeners has an address. See the "optin" tag of [Section].
func (c Config) optInAddresses() []Field {
	fields := c.Fields()
	return slices.DeleteFunc(slices.Clone(fields), func(f Field) bool {
		if f.OptIn == "" || !slices.Contains(c.Frontends, f.Section) {
			return true
		}
		return slices.ContainsFunc(fields, func(other Field) bool {
			return other.Section == f.Section && other.Address != "" && other.Text(c) != ""
		})
	})
}

// ApplyOptIn gives an address to each opt-in frontend that the "frontends" setting names and that has no address yet.
// The address is the frontend's usual one, or ":0" if freePort is true. [Load] calls ApplyOptIn.
func (c *Config) ApplyOptIn(freePort bool) error {
	for _, f := range c.optInAddresses() {
		address := f.OptIn
		if freePort {
			address = ":0"
		}
		if err := c.Set(f.Key, address); err != nil {
			return err
		}
	}
	return nil
}
