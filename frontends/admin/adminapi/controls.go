package adminapi

import "github.com/leasemq/broker/core/fault"

const controlsNote = "The route exists only on a standalone broker in development mode."

var AdvanceClock = Operation[AdvanceRequest, Clock]{
	Method: "POST", Path: "/api/v1/clock/advance",
	Role: RoleAdmin, Action: "clock.advance",
	ID: "advanceClock", Tag: "cluster",
	Summary:     "Move the broker time forward in a test",
	Description: controlsNote + " The store must be in memory.",
	Example:     `{"by": "90s"}`,
	Result:      "Everything that was due has happened.",
	Errors:      []int{404, 409},
}

var ListFaults = Operation[None, FaultList]{
	Method: "GET", Path: "/api/v1/faults",
	Role: RoleMonitor, Action: "fault.list",
	ID: "listFaults", Tag: "cluster",
	Summary:     "List the injected faults",
	Description: controlsNote,
	Result:      "The rules, and how often each has fired.",
	Errors:      []int{404},
}

var AddFault = Operation[fault.Rule, None]{
	Method: "POST", Path: "/api/v1/faults",
	Role: RoleAdmin, Action: "fault.add",
	ID: "addFault", Tag: "cluster",
	Summary:     "Inject a fault in a test",
	Description: controlsNote,
	Example:     `{"kind": "duplicate", "queue": "orders", "count": 1}`,
	Result:      "The rule was added.",
	Errors:      []int{404},
}

var ClearFaults = Operation[None, None]{
	Method: "DELETE", Path: "/api/v1/faults",
	Role: RoleAdmin, Action: "fault.clear",
	ID: "clearFaults", Tag: "cluster",
	Summary:     "Remove all injected faults",
	Description: controlsNote,
	Result:      "The rules were removed.",
	Errors:      []int{404},
}

// AdvanceRequest says how far to move the broker time.
//
//openapi:request
type AdvanceRequest struct {
	By Duration `json:"by"`
}

// FaultList holds all rules, in the order in which they were added.
type FaultList struct {
	Faults []fault.Status `json:"faults"`
}
