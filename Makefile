# Every habit is one command. The others run `make setup` by themselves, once, and again when a lock file changes.

# We use 3.14, because orjson's wheel for 3.15 needs a newer glibc than Debian 12 has.
PYTHON_VERSION := $(file <.python-version)
PYTHON ?= python$(PYTHON_VERSION)
VENV := .venv
BIN := $(VENV)/bin
INSTALL := $(BIN)/python -m pip install --quiet --disable-pip-version-check
STAMP := $(VENV)/.ringstead-setup
DEV_STAMP := $(VENV)/.ringstead-dev-setup
LIBVIRT_STAMP := $(VENV)/.ringstead-libvirt-setup
# libvirt-python is compiled against libvirt's headers, so `make dev` installs it only where they are.
LIBVIRT ?= $(if $(shell pkg-config --exists libvirt 2>/dev/null && echo yes),yes,no)
LIBVIRT_PIN := /^libvirt-python==/,/\# via/
PACKAGES := old_imports ringstead_common ring storage_node replicator proxy scheduler ringstead
SOURCES := $(wildcard $(PACKAGES) tests bench docs packaging)
ARGS ?=
SEED ?= 1
JOBS ?= 2
BIOME := .ci/javascript/node_modules/.bin/biome
SCRIPTS = $(shell grep -rlIE '^\#!.*\b(ba)?sh$$' .ci packaging scheduler tests --exclude-dir=node_modules)
# Container images often set this. Tests start hundreds of processes, and each would compile the whole project.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help setup extensions fuzz dev libvirt clients swift run test test-all as-user sim quick check check-python check-shell check-javascript docs site lock clean bench bench-disks bench-backups

help:
	@echo "make run [ARGS=…]    a cluster on this machine (ARGS go to \`ringstead up\`)"
	@echo "make quick [BASE=…]  a first answer in two minutes: ruff, mypy, and the tests nearest to what differs from BASE=HEAD"
	@echo "make test [ARGS=…]   the fast tests, in JOBS=2 processes (ARGS go to pytest; ORDER=random shuffles)"
	@echo "make test-all        the same with the tests that are marked medium, slow or cluster"
	@echo "make suite NAME=… [SIZE=full]  install what a suite of .ci/suites.toml needs, run it and record its pass; for root"
	@echo "make suites          every suite at the usual size, unless it has passed with its present files (SINCE=now: all)"
	@echo "make long            the same at full size: hours"
	@echo "make plan            the suites, and which of them .ci/run would run"
	@echo "make suite-times FACTOR=…  state the recorded times, multiplied for CI's machine, in .ci/suites.toml"
	@echo "make as-user         the tests as an ordinary user, in a new clone; for root"
	@echo "make boot            a Debian image, built by debootstrap and booted in QEMU; for root"
	@echo "make packages        the wheel, the sdist, the Debian package and the container, installed and used; for root"
	@echo "make interop         Tempest's OpenStack Powered lists, on simulated pools and on libvirt hosts; for root"
	@echo "make octavia         the API tests of Octavia's Tempest plugin, on libvirt hosts; for root"
	@echo "make s3-tests        ceph/s3-tests for S3, IAM and STS, compared with the manual"
	@echo "make kubernetes      Cluster API, the cloud provider and Cinder CSI against real guests; for root, needs Go"
	@echo "make packer          Packer builds an image from a real guest; for root, needs Go and micromamba"
	@echo "make terraform       the Terraform recipe and every bucket resource; needs Go and micromamba"
	@echo "make fuzz [ARGS=…]   the C extensions under libFuzzer, ASan and UBSan; needs clang"
	@echo "make sim SEED=… [COUNT=…] [AREA=…]  a whole cluster on a virtual clock, with faults, from a seed"
	@echo "make check           ruff, mypy, shellcheck, Biome (needs npm), and the site's links"
	@echo "make site            the manual as a website with search, in build/manual/site"
	@echo "make docs            the pages on settings and commands, from the code"
	@echo "make bench [ARGS=…]  the benchmarks"
	@echo "make bench-disks [ARGS=…]  disks on the ring beside Ceph RBD; installs fio and Ceph; for root"
	@echo "make bench-backups [ARGS=…]  backups of servers beside restic; for root"
	@echo "make clients         the clients of the first steps, aws and swift, in the virtual environment"
	@echo "make setup           the virtual environment, from the lock file (the others do it)"
	@echo "make extensions      the C extensions, in place (the others do it)"
	@echo "make novnc           noVNC for the web console, through npm or apt (the others do it)"
	@echo "make dev             the same with what tests and lint need"
	@echo "make libvirt         the binding that real guests need (make dev adds it where libvirt-dev is installed)"
	@echo "make swift           OpenStack Swift and memcached, for the differential test"
	@echo "make lock            the lock files, with the latest releases that pyproject.toml allows"
	@echo "make clean           remove the virtual environment and caches; data stays"

setup: $(STAMP)

# Compiles only what has changed. Other targets go on after a failure: the Python version then runs.
BUILD_EXTENSIONS = $(or $(wildcard $(BIN)/python),$(shell command -v $(PYTHON)),python3) storage_node/native/extensions.py
extensions:
	@$(BUILD_EXTENSIONS)

.PHONY: try-extensions
try-extensions:
	@$(BUILD_EXTENSIONS) || true

# Downloads only once. Other targets go on after a failure: only servers' screens in the web console need it.
FETCH_NOVNC = $(or $(wildcard $(BIN)/python),$(shell command -v $(PYTHON)),python3) packaging/fetch_novnc.py
.PHONY: novnc try-novnc
novnc:
	@$(FETCH_NOVNC)

try-novnc:
	@$(FETCH_NOVNC) || true

$(STAMP): requirements.lock pyproject.toml .python-version | try-extensions try-novnc
	@$(PYTHON) -c 'import sys, ensurepip; sys.exit(sys.version_info < (3, 11))' 2>/dev/null || \
		{ echo "$(PYTHON) is missing, too old, or lacks venv; install Python $(PYTHON_VERSION), or name another with PYTHON=…" >&2; exit 1; }
	@echo "setting up $(VENV), once; this takes a minute"
	@[ "$$($(BIN)/python -V 2>&1 | cut -d. -f1,2)" = "$$($(PYTHON) -V | cut -d. -f1,2)" ] || rm -rf $(VENV) # venv can't switch versions
	@$(PYTHON) -m venv $(VENV)
	@$(INSTALL) --require-hashes -r requirements.lock
	@PYTHONWARNINGS=ignore $(INSTALL) --no-deps --no-build-isolation -e .
	@touch $@

# What tests, lint and benchmarks need beside it, other people's clients among them.
$(DEV_STAMP): $(STAMP) requirements-dev.lock | $(if $(filter yes,$(LIBVIRT)),$(LIBVIRT_STAMP))
	@echo "adding what the tests need to $(VENV), once; this takes a minute"
	@sed '$(LIBVIRT_PIN)d' requirements-dev.lock >$@.lock
	@$(INSTALL) --require-hashes -r $@.lock
	@touch $@

dev: $(DEV_STAMP)

$(LIBVIRT_STAMP): $(STAMP) requirements-dev.lock
	@$(BIN)/python -m ringstead.one_machine.hosts.requirements $(HOST_PACKAGES)
	@echo "compiling libvirt-python, once; this takes half a minute"
	@sed -n '$(LIBVIRT_PIN)p' requirements-dev.lock >$@.lock
	@$(INSTALL) --require-hashes -r $@.lock
	@touch $@

libvirt: HOST_PACKAGES = --all
libvirt: $(LIBVIRT_STAMP)

clients: $(STAMP)
	@$(INSTALL) --require-hashes -r requirements-clients.lock

run: $(STAMP) $(if $(filter libvirt --hypervisor=libvirt,$(ARGS)),libvirt)
	@exec $(BIN)/ringstead up $(ARGS)

# tests/support/selection.py chooses the fast tests and the order of the files.
PYTEST = $(BIN)/python -m pytest --numprocesses $(JOBS) --dist loadfile --no-loadscope-reorder $(if $(ORDER),--order $(ORDER))
test: $(DEV_STAMP)
	$(PYTEST) -m "fast and not medium" $(ARGS)

test-all: $(DEV_STAMP)
	$(PYTEST) $(ARGS)

as-user:
	@.ci/as-user $(ARGS)

# The user `nobody` must be able to read this folder.
PACKAGES_FOLDER ?= /var/tmp/ringstead-packages
DEBIAN_FOLDER ?= /var/tmp/ringstead-debian
DEBIAN ?= 13
PROGRAM_FOLDERS := $(CURDIR)/build/conda/bin:$(CURDIR)/build/kubernetes/bin:$(CURDIR)/build/openstack-provider
SUITES = RINGSTEAD_PACKAGES=$(PACKAGES_FOLDER) RINGSTEAD_DEBIAN=$(DEBIAN_FOLDER)/$(DEBIAN) PATH="$$PATH:$(PROGRAM_FOLDERS)" \
	$(BIN)/python -m tests.suites $(if $(filter-out file,$(origin JOBS)),--jobs $(JOBS))
ALIASES := boot interop kubernetes octavia packer s3-tests terraform

.PHONY: suite suites long ci plan suite-times packages $(ALIASES)
suite: $(DEV_STAMP)
	@test -n "$(NAME)" || { echo "name a suite: make suite NAME=ring; \`make plan\` lists them" >&2; exit 2; }
	@$(SUITES) run $(NAME) $(if $(SIZE),--size $(SIZE)) -- $(ARGS)

long: SIZE = full
suites long: $(DEV_STAMP)
	@$(SUITES) all $(if $(SIZE),--size $(SIZE)) $(if $(SINCE),--since $(SINCE)) -- $(ARGS)

$(ALIASES): $(DEV_STAMP)
	@$(SUITES) run $@ -- $(ARGS)

packages: $(DEV_STAMP)
	@$(SUITES) run packages examples --size full -- $(ARGS)

# The part of .ci/run that follows the installation, which took SPENT seconds.
ci: $(DEV_STAMP)
	@$(SUITES) ci $(if $(SPENT),--spent $(SPENT))

plan:
	@$(PYTHON) -m tests.suites plan

suite-times:
	@$(PYTHON) -m tests.suites times --factor "$(FACTOR)"

# The setups that .ci/suites.toml names follow.
.PHONY: programs wheel all-packages more-clients s3-tests-checkout
programs:
	@.ci/install
	@$(MAKE) --silent libvirt

wheel: $(DEV_STAMP)
	$(BIN)/python tests/packages/prepare.py $(PACKAGES_FOLDER) --only wheel

all-packages: $(DEV_STAMP) debootstrap
	$(BIN)/python tests/packages/prepare.py $(PACKAGES_FOLDER)

more-clients: tests/clients/aws_js/node_modules/.package-lock.json
	@/usr/bin/python3 -c "import duplicity, keystoneclient, swiftclient" 2>/dev/null || \
		$(call apt-install,duplicity python3-keystoneclient python3-swiftclient)
	mvn --quiet --batch-mode --file tests/clients/aws_java dependency:copy-dependencies
	go mod download -C tests/clients/gophercloud

tests/clients/%/node_modules/.package-lock.json: tests/clients/%/package-lock.json
	npm --prefix $(<D) ci --ignore-scripts --no-audit --no-fund --silent

# The guest of the tests with real hypervisors. Its builder needs only the standard library.
build/demo.qcow2: $(wildcard scheduler/images/demo/*.py scheduler/images/demo/guest/*)
	@mkdir -p $(@D)
	$(PYTHON) -m scheduler.images.demo.build $@

# The guest of managed databases: with the PostgreSQL of this machine's Debian, and with another major version, such as
# postgresql-17.qcow2 or postgresql-17-postgis.qcow2.
DATABASE_GUEST = build/demo.qcow2 scheduler/managed_databases/guest_protocol.py \
	scheduler/answers/database_contents.py ringstead_common/waiting.py ringstead_common/control_characters.py \
	$(wildcard $(addprefix scheduler/managed_databases/,image/*.py image/files/* daemon/*.py daemon/*/*.py daemon/*/*/*.py))
build/postgresql.qcow2: $(DATABASE_GUEST)
	$(PYTHON) -m scheduler.managed_databases.image.build $@

build/postgresql-17.qcow2: # a suite names it; the next rule builds it
build/postgresql-%.qcow2: $(DATABASE_GUEST)
	$(PYTHON) -m scheduler.managed_databases.image.build $@ $*

# The installer of machines; for root. The node's system has a package of this checkout, unless DEB names another.
build/metal/manifest.json: $(wildcard $(shell git ls-files $(PACKAGES) packaging/deb 2>/dev/null)) | mmdebstrap
	$(PYTHON) -m scheduler.metal.image.build $(@D) $(DEB)

build/drivers.qcow2: tests/guests/drivers_image.py build/demo.qcow2 | $(DEV_STAMP)
	$(BIN)/python -m tests.guests.drivers_image $@

# The VM that reads files from backups, and disks with real file systems for its tests.
build/file-reader.img: $(addprefix scheduler/backup_files/,image.py bundle.py init)
	@mkdir -p $(@D)
	$(PYTHON) -m scheduler.backup_files.image $@

build/guest-disks/3.raw: $(addprefix tests/backup_files/,disks.py fill_disks.py) build/file-reader.img | $(DEV_STAMP)
	$(BIN)/python -m tests.backup_files.disks $(@D)

build/xen/root.raw: tests/guests/xen/build.py | $(DEV_STAMP)
	$(BIN)/python -m tests.guests.xen.build $(@D)

.PHONY: debian-machine
debian-machine: $(DEV_STAMP) mmdebstrap
	$(BIN)/python -m tests.debian.build $(DEBIAN_FOLDER) $(DEBIAN)

build/kernel/initrd: tests/networks/debian_kernel.py | $(DEV_STAMP)
	$(BIN)/python -m tests.networks.debian_kernel $(@D)

build/debian/.complete: | debootstrap
	sh tests/scheduler/first_boot/debootstrap.sh $(@D)

# More than a thousand packages, so they are compiled without optimization.
build/kubernetes-clients/providers: $(wildcard tests/clients/kubernetes/go.* tests/clients/kubernetes/*/*.go)
	cd tests/clients/kubernetes && \
		CGO_ENABLED=0 go build -gcflags="all=-N -l -dwarf=false" -ldflags=-s -o $(CURDIR)/$(@D)/ ./...
	@touch $@

# The plugin's go.mod replaces a module, so `go install` refuses it.
build/packer/installed: PLUGIN = github.com/hashicorp/packer-plugin-openstack@v1.1.2
build/packer/installed:
	rm -rf $(@D)
	micromamba create -qy -p $(CURDIR)/$(@D) -c conda-forge packer=1.15.1
	go mod download $(PLUGIN)
	CGO_ENABLED=0 go build -C "$$(go env GOMODCACHE)/$(PLUGIN)" -o $(CURDIR)/$(@D)/openstack
	CHECKPOINT_DISABLE=1 PACKER_PLUGIN_PATH=$(CURDIR)/$(@D)/plugins \
		$(@D)/bin/packer plugins install --path $(@D)/openstack github.com/hashicorp/openstack
	@touch $@

build/terraform/installed:
	rm -rf $(@D)
	micromamba create -qy -p $(CURDIR)/$(@D) -c conda-forge opentofu=1.11.5 terraform-provider-aws=6.46.0
	@touch $@

# conda-forge has only version 1 of this provider.
build/openstack-provider/installed:
	CGO_ENABLED=0 GOBIN=$(CURDIR)/$(@D) go install -gcflags="all=-N -l -dwarf=false" -ldflags=-s \
		github.com/terraform-provider-openstack/terraform-provider-openstack/v3@v3.4.0
	@touch $@

build/terraform/openstack: PLUGIN = $(@D)/plugins/registry.terraform.io/terraform-provider-openstack/openstack/3.4.0
build/terraform/openstack: build/terraform/installed build/openstack-provider/installed
	install -D -t $(PLUGIN)/linux_$$(go env GOARCH) build/openstack-provider/terraform-provider-openstack
	@touch $@

# These programs need other versions of some libraries than ours, so each gets its own environment.
build/kubernetes/installed: WANTED = kubernetes-validate==1.37.0
build/horizon/installed: WANTED = horizon==27.0.0
build/ansible/installed: WANTED = ansible==12.3.0 openstacksdk==4.7.1 boto3==1.45.2 botocore==1.45.2
build/bmc/installed: WANTED = sushy-tools==2.2.0 virtualbmc==3.3.0
build/swift/installed: WANTED = swift==2.38.3
build/tempest/installed: WANTED = tempest==47.0.0
build/openstacksdk/installed: WANTED = openstacksdk==4.27.0 oslotest==6.2.0 testscenarios==0.7.0
build/octavia/installed: WANTED = tempest==47.0.0 octavia-tempest-plugin==3.5.0
build/trove/installed: WANTED = tempest==47.0.0 trove-tempest-plugin==2.8.0 eventlet==0.41.4 \
	python-openstackclient==10.5.0 python-troveclient==8.11.0
build/ironic/installed: WANTED = tempest==47.0.0 ironic-tempest-plugin==3.2.0 python-openstackclient==10.5.0 \
	python-ironicclient==6.3.0
build/%/installed:
	$(PYTHON) -m venv $(@D)
	$(@D)/bin/pip install --quiet $(WANTED)
	@touch $@

# Heat is the peer of bench.stacks. Its wheel also holds its own integration tests, which we do not use.
build/orchestration/installed:
	$(PYTHON) -m venv $(@D)
	$(@D)/bin/pip install --quiet tempest==47.0.0 heat-tempest-plugin==3.0.0 telemetry-tempest-plugin==2.11.0 \
		python-openstackclient==10.5.0 python-heatclient==5.3.0 aodhclient==3.12.0 openstack-heat==27.0.1 psycopg2-binary==2.9.13
	rm -rf $(@D)/lib/*/site-packages/heat_integrationtests
	@touch $@

swift: build/swift/installed
	@command -v memcached >/dev/null || apt-get install -y --no-install-recommends memcached

S3_TESTS_REPOSITORY ?= https://github.com/ceph/s3-tests.git
S3_TESTS_COMMIT := 8f0ae7b404a3a2fcf7038bf1e6bf29544fe9b6a3
build/s3-tests/$(S3_TESTS_COMMIT): tests/conformance/requirements.txt
	rm -rf $(@D)
	git clone --quiet --no-checkout $(S3_TESTS_REPOSITORY) $(@D)/suite
	git -C $(@D)/suite checkout --quiet --detach $(S3_TESTS_COMMIT)
	$(PYTHON) -m venv $(@D)
	$(@D)/bin/pip install --quiet --disable-pip-version-check --no-deps -r $<
	@touch $@

s3-tests-checkout: build/s3-tests/$(S3_TESTS_COMMIT)

# Only the full size needs these programs, so `.ci/install` leaves them out.
apt-install = { apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $(1); }
.PHONY: ceph clang debootstrap fio ipmitool iperf3 mmdebstrap ping wirefilter
clang:
	@ls "$$(clang -print-runtime-dir)"/*fuzzer* >/dev/null 2>&1 || $(call apt-install,clang libclang-rt-dev)

ping:
	@command -v ping >/dev/null || $(call apt-install,iputils-ping)

debootstrap fio iperf3 ipmitool mmdebstrap:
	@command -v $@ >/dev/null || $(call apt-install,$@)

wirefilter:
	@command -v wirefilter >/dev/null || $(call apt-install,vde2)

ceph:
	@command -v ceph-mgr >/dev/null && command -v ceph-mon >/dev/null && command -v ceph-osd >/dev/null || \
		$(call apt-install,ceph-common ceph-mgr ceph-mon ceph-osd)

fuzz: $(DEV_STAMP)
	$(BIN)/python -m tests.native.fuzz $(ARGS)

# Each seed is a few virtual minutes and a few CPU seconds; PROCESSES=2 uses two processors.
sim: $(DEV_STAMP)
	@PYTHONHASHSEED=0 $(BIN)/python -m tests.sim $(SEED) $(COUNT) $(if $(AREA),--area $(AREA)) $(if $(PROCESSES),--processes $(PROCESSES)) $(ARGS)

quick: $(DEV_STAMP)
	@$(BIN)/python -m tests.suites.quick $(if $(BASE),--base $(BASE))

check: check-python
	@$(MAKE) --no-print-directory --keep-going check-shell check-javascript site

check-python: $(DEV_STAMP)
	$(BIN)/ruff check $(SOURCES)
	$(BIN)/ruff format --check $(SOURCES)
	$(BIN)/mypy

check-shell:
	@command -v shellcheck >/dev/null || { echo "shell scripts are not checked: install shellcheck" >&2; exit 1; }
	shellcheck $(SCRIPTS)

check-javascript: .ci/javascript/node_modules/.package-lock.json
	$(BIOME) lint --error-on-warnings

.ci/javascript/node_modules/.package-lock.json: .ci/javascript/package-lock.json
	@command -v npm >/dev/null || { echo "JavaScript is not checked: install Node.js with npm" >&2; exit 1; }
	npm --prefix .ci/javascript ci --ignore-scripts --no-audit --no-fund --silent

docs: $(STAMP)
	$(BIN)/python docs/generate.py

site: $(DEV_STAMP)
	@$(BIN)/python docs/build_site.py

bench: $(DEV_STAMP)
	$(BIN)/python -m bench $(ARGS)

bench-disks: $(DEV_STAMP) programs ceph fio
	$(BIN)/python -m bench.disks $(ARGS)

bench-backups: $(DEV_STAMP) programs build/demo.qcow2 build/file-reader.img
	$(BIN)/python -m bench.backups $(ARGS)

# The first lock holds everything; the others take their versions from it.
LOCK := $(BIN)/uv pip compile --quiet --universal --python-version=3.11 --generate-hashes --group=build --upgrade \
	--custom-compile-command="make lock"
lock: $(DEV_STAMP)
	$(LOCK) --extra=dev --extra=clients --extra=libvirt --extra=postgresql --output-file=requirements-dev.lock pyproject.toml
	$(LOCK) --constraint=requirements-dev.lock --output-file=requirements.lock pyproject.toml
	$(LOCK) --constraint=requirements-dev.lock --extra=clients --output-file=requirements-clients.lock pyproject.toml

clean:
	rm -rf $(VENV) .mypy_cache .ruff_cache .pytest_cache .hypothesis *.egg-info build dist .ci/javascript/node_modules
	rm -rf ringstead/api/console/novnc
	find $(PACKAGES) -name '*.abi3.so' -delete
	find $(SOURCES) -name __pycache__ -type d -prune -exec rm -rf {} +
