# Path of the Debian package on the controller. Required. A host is upgraded if its installed version differs.
aegis_updates_package: ""

# Inventory group that contains every host of one cluster.
aegis_updates_group: aegis

# Directory on the controller that receives admin.token, a cluster-state backup before each upgrade and, with TLS, ca.pem.
# Use one for each cluster.
aegis_updates_credentials_dir: "{{ inventory_dir }}/credentials"

# Serve the API on each host's member address, with a certificate from the cluster's CA.
# Setting this back to false does not disable TLS.
aegis_updates_tls: false

# URL prefixes that releases may come from. Include upload:// to allow `roll --file`.
# An empty list leaves the cluster's setting unchanged. A new cluster accepts only uploads.
aegis_updates_url_allow: []

# The login with which the daemon checks the data, if Aegis has users. Keep the password in Ansible Vault.
# If both are empty, a new host uses the login in the database's environment, provided that it works.
aegis_updates_database_username: ""
aegis_updates_database_password: ""

# Names of `doctor` checks that may fail, such as clock or login.
aegis_updates_doctor_ignore: []

# Seconds to wait for the cluster to become healthy, before and after an upgrade and each other daemon restart.
aegis_updates_timeout: 120
