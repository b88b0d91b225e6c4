// Package console implements the web console, a set of static files served by the admin listener.
//
// The files are plain HTML, CSS and ES modules embedded in the binary. There is no build step and no external
// resource. A Content-Security-Policy blocks all other scripts, as a second defense against markup in queue
// names and message bodies.
//
// Like the CLI, the console is a client of the admin API at /api/v1, so the API's access rules apply to it. The console
// also works on a standby, which forwards the API requests to the primary.
//
// The handler returned by [New] is safe for concurrent use.
//
// # Modules
//
//	app.js          routing and the polling loop
//	navigation.js   sections and their tabs
//	consoles.js     links to the consoles of the other nodes
//	api.js          admin API client
//	dom.js          element creation; never parses text as markup
//	chart.js        charts of the history that the broker records
//	resources.js    disk, memory and connection panels
//	components.js   shared tables, form fields and code blocks
//	dialog.js       forms, dialogs and the notice, through which every change goes
//	format.js       formatting of numbers, times and CLI commands
//	*page.js        one page each, rendered once and updated in place
//	*tab.js         tabs of the queue page
//
// # Third-party files
//
// The uPlot.* files are unmodified copies from version 1.6.32 of the npm package uplot. To upgrade, run "npm pack uplot"
// and copy dist/uPlot.iife.min.js, dist/uPlot.min.css and LICENSE from the archive. The console loads uPlot as a classic
// script, because the package has no minified ES module.
package console
