package message

// CopiedAttribute names the system attribute of a topic's message that lists the queues in which another site has stored a
// copy; see core.Mesh. Its value is a sequence of 8-byte hashes. No consumer receives it.
const CopiedAttribute = "bridge.copied"
