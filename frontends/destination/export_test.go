package destination

// Publisher returns the connection's value for core.TopicPublish.From.
func (c *Conn) Publisher() string { return c.publisher }
