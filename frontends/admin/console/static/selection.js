// Actions on the messages that are selected in the Messages tab.

// selectionActions returns the buttons that act on the result of selection().
export const selectionActions = () => [];
