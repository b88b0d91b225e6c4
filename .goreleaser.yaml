# Run 'make release' to use this file. That target sets RELEASE_VERSION and RELEASE_REVISION, and generates the shell
# completions and bin/NOTICE.
version: 2
project_name: leasemq

snapshot:
  version_template: "{{ .Env.RELEASE_VERSION }}"

builds:
  - main: ./cmd/broker
    binary: broker
    goos: [linux, darwin, windows]
    goarch: [amd64, arm64, arm]
    goarm: ["6"] # 32-bit Raspberry Pi OS also runs on the ARMv6 of the Pi 1 and Zero
    ignore:
      - { goos: darwin, goarch: arm }
      - { goos: windows, goarch: arm }
    env: [CGO_ENABLED=0]
    flags: [-trimpath, -buildvcs=false]
    ldflags:
      - -s -w
      - -X github.com/leasemq/broker/cmd/cli.version=v{{ .Version }}
      - -X github.com/leasemq/broker/cmd/cli.revision={{ .Env.RELEASE_REVISION }}

archives:
  - name_template: "{{ .ProjectName }}_{{ .Version }}_{{ .Os }}_{{ .Arch }}"
    formats: [tar.gz]
    format_overrides:
      - { goos: windows, formats: [zip] }
    wrap_in_directory: true
    files:
      - LICENSE
      - { src: bin/NOTICE, strip_parent: true }
      - README.md
      - CHANGELOG.md
      - { src: deploy/package/broker.yaml, strip_parent: true }
      - { src: deploy/systemd/leasemq.service, strip_parent: true }
      - { src: bin/completions/*, dst: completions }

nfpms:
  - file_name_template: "{{ .ProjectName }}_{{ .Version }}_{{ .Os }}_{{ .Arch }}"
    formats: [deb, rpm]
    maintainer: The LeaseMQ Authors
    license: Apache-2.0
    section: net
    description: |-
      Durable multi-protocol message broker
      LeaseMQ serves clients of several messaging protocols, including Amazon SQS,
      STOMP and MQTT, from the same queues and topics.
    contents:
      - src: deploy/package/broker.yaml
        dst: /etc/leasemq/broker.yaml
        type: config|noreplace
        file_info: { mode: 0640, owner: root, group: leasemq }
      - { dst: /etc/leasemq, type: dir, file_info: { mode: 0755 } }
      - { src: deploy/systemd/leasemq.service, dst: /usr/lib/systemd/system/leasemq.service, file_info: &public { mode: 0644 } }
      - { src: bin/completions/broker.bash, dst: /usr/share/bash-completion/completions/broker, file_info: *public }
      - { src: bin/completions/broker.fish, dst: /usr/share/fish/vendor_completions.d/broker.fish, file_info: *public }
      - { src: bin/completions/broker.zsh, dst: /usr/share/zsh/vendor-completions/_broker, packager: deb, file_info: *public }
      - { src: bin/completions/broker.zsh, dst: /usr/share/zsh/site-functions/_broker, packager: rpm, file_info: *public }
      - { src: LICENSE, dst: /usr/share/doc/leasemq/copyright, packager: deb, file_info: *public }
      - { src: LICENSE, dst: /usr/share/licenses/leasemq/LICENSE, packager: rpm, type: license, file_info: *public }
      - { src: bin/NOTICE, dst: /usr/share/doc/leasemq/NOTICE, file_info: *public }
    scripts:
      preinstall: deploy/package/preinstall.sh
      postinstall: deploy/package/postinstall.sh
      preremove: deploy/package/preremove.sh
      postremove: deploy/package/postremove.sh
    overrides:
      deb: { dependencies: [passwd] }
      rpm: { dependencies: [/usr/sbin/useradd, /usr/sbin/groupadd] }

# One SPDX document for each archive. The packages contain the same binaries.
sboms:
  - artifacts: archive

checksum:
  name_template: checksums.txt

# GoReleaser only builds. The workflow in .github/workflows publishes the files.
release:
  disable: true
