// Package adminapi declares the REST API: one [Operation] for each route, and the types of its requests and responses.
// Package frontends/admin serves the operations, and the CLI calls them.
//
// After a change, run "go generate ./frontends/admin" to update the OpenAPI document. Its schemas follow these rules:
//
//   - The first paragraph of the comment on a type or field is its description, without a leading "Name is", "Name
//     holds" or "Name says". Write it for users of the REST API. A field whose type has a schema of its own has no
//     separate description.
//   - A field is required unless it has the option omitzero or omitempty, or the tag `schema:"required: false"`.
//   - That tag also holds other OpenAPI keywords, in YAML: `schema:"enum: [move, delete], example: move"`.
//   - A type with the directive "//openapi:request" rejects unknown fields, and its optional fields accept null.
package adminapi
