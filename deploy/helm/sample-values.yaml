# Values for a new installation. Copy this file, and keep your copy across upgrades:
#
#   helm install moldau deploy/helm/moldau -f my-values.yaml
#
# moldau/values.yaml explains all values.
defaults: "0.7"
image:
  repository: registry.example.org/moldau
